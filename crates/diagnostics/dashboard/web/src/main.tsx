import { QueryClient, QueryClientProvider } from "@tanstack/react-query";
import { createRoot } from "react-dom/client";
import { connection, startHeartbeat } from "./api/connection";
import { session, startSession } from "./api/session";
import { useStore } from "./hooks/store";
import { DraftGuard } from "./shell/DraftGuard";
import { Shell } from "./shell/Shell";
import { SignIn } from "./shell/SignIn";

/** The interval at which failed queries on the screen are repeated. */
const RETRY_INTERVAL_MS = 10_000;

// A cluster on loopback is reachable while the browser reports that it is offline.
const queries = new QueryClient({
  defaultOptions: {
    queries: {
      networkMode: "always",
      retry: false,
      refetchInterval: ({ state }) => state.status === "error" && RETRY_INTERVAL_MS,
    },
    mutations: { networkMode: "always" },
  },
});

connection.subscribe(() => connection.get() === "connected" && void queries.invalidateQueries());
session.subscribe(() => session.get().authenticated || queries.removeQueries());
addEventListener("hashchange", () => void startSession());
addEventListener("storage", ({ key }) => key === "coxswain.session" && void startSession());
void startSession();
startHeartbeat();

function App() {
  const { authenticated } = useStore(session);
  return (
    <QueryClientProvider client={queries}>
      {authenticated ? (
        <DraftGuard>
          <Shell />
        </DraftGuard>
      ) : (
        <SignIn />
      )}
    </QueryClientProvider>
  );
}

createRoot(document.getElementById("root") as HTMLElement).render(<App />);
