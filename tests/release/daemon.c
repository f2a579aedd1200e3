// Stands in for a daemon. Its threads make indirect calls, which take a lock in BOLT's runtime, until SIGTERM.
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

__attribute__((section(".coxswain.commit"))) const char commit[64] = "dev";

static void nothing(void) {}
static void (*volatile call)(void) = nothing;

static void *work(void *unused) {
    for (;;) call();
}

int main(int argc, char **argv) {
    sigset_t signals;
    pthread_t thread;
    int received;
#ifdef NEW_GLIBC
    arc4random();
#endif
    if (argc > 1) return fwrite(commit, sizeof commit, 1, stdout) != 1;
    sigemptyset(&signals);
    sigaddset(&signals, SIGTERM);
    sigprocmask(SIG_BLOCK, &signals, NULL);
    for (int i = 0; i < 3; i++) pthread_create(&thread, NULL, work, NULL);
    dprintf(1, "ready\n");
    return sigwait(&signals, &received);
}
