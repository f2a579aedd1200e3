// The programs on PATH, and the cluster in $KUBECONFIG.
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

export const MARKUP = "<img src=/injected onerror=alert(1)><script>alert(2)</script>";

export async function run(program: string, args: string[], input?: string): Promise<string> {
  const running = promisify(execFile)(program, args);
  running.child.stdin?.end(input);
  return (await running).stdout.trim();
}

/** `words` is split at spaces, and `rest` is not. */
export const kubectl = (words: string, ...rest: string[]) => run("kubectl", [...words.split(" "), ...rest]);
export const field = (object: string, path: string) => kubectl(`get ${object}`, `-o=jsonpath={${path}}`);
export const create = (namespace: string, yaml: string) =>
  run("kubectl", ["create", "--validate=false", "-n", namespace, "-f", "-"], yaml);

/** Returns the flags with which a shared dashboard reaches the cluster. */
export async function serverFlags() {
  const setting = (name: string) => kubectl(`config view --raw -o=jsonpath={..${name}}`);
  await writeFile("ca.crt", await setting("certificate-authority-data"), "base64");
  return [`--server=${await setting("server")}`, "--certificate-authority=ca.crt"];
}

/** A Deployment that logs its pod's name and markup. It crashes unless MODE is `working`. */
export const app = (replicas: number) => `apiVersion: apps/v1
kind: Deployment
metadata: {name: web, annotations: {note: "${MARKUP}"}}
spec:
  replicas: ${replicas}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: web
        image: nginx:debian
        env: [{name: MODE, value: working}]
        command: [sh, -c, 'echo "$HOSTNAME is $MODE"; echo "${MARKUP}"; [ $MODE = working ] && exec nginx']
`;

/** A dashboard process. It prints its links on stdout in local mode, and otherwise logs its URL on stderr. */
export class Daemon {
  readonly process;
  private readonly exited;
  private readonly lines;

  constructor(program: string, args: string[], output: "stdout" | "stderr" = "stdout") {
    this.process = spawn(program, args);
    this.exited = once(this.process, "exit");
    this.lines = createInterface(this.process[output])[Symbol.asyncIterator]();
    this.process.stderr.on("data", (data: Buffer) => process.stderr.write(data));
  }

  async nextUrl(): Promise<string> {
    for (let line = await this.lines.next(); !line.done; line = await this.lines.next()) {
      const url = /https?:[^\s"]+/.exec(line.value);
      if (url) return url[0];
    }
    throw new Error("the dashboard exited without printing a URL");
  }

  newLink(): Promise<string> {
    this.process.kill("SIGUSR1");
    return this.nextUrl();
  }

  async stop() {
    this.process.kill();
    await this.exited;
    if (this.process.exitCode !== 0) throw new Error(`the dashboard exited with ${this.process.exitCode}`);
  }
}
