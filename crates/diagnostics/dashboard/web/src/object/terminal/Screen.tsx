import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { useEffect, useRef } from "react";
import { openShell } from "../../api/exec";
import { openTerminal } from "../../components/csp";

export type ShellState = { phase: "Connecting" | "Connected" } | { phase: "Closed"; message: string };

const SCROLLBACK_LINES = 5000;

/** Runs a shell for as long as it is mounted. */
export function Screen({
  path,
  container,
  onState,
}: {
  path: string;
  container: string;
  onState: (state: ShellState) => void;
}) {
  const element = useRef<HTMLDivElement>(null);
  useEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const { fontFamily, color, backgroundColor } = getComputedStyle(parent);
    const terminal = new Terminal({
      fontFamily,
      fontSize: 13,
      lineHeight: 1.2,
      scrollback: SCROLLBACK_LINES,
      minimumContrastRatio: 4.5,
      theme: { foreground: color, background: backgroundColor },
    });
    const fit = new FitAddon();
    terminal.loadAddon(fit);
    // Output stays text: OSC 8 would let a container create hyperlinks.
    terminal.parser.registerOscHandler(8, () => true);
    terminal.attachCustomKeyEventHandler((event) => !(event.shiftKey && event.key === "Tab"));
    openTerminal(terminal, parent);
    terminal.focus();

    onState({ phase: "Connecting" });
    const shell = openShell(path, container, {
      onOpen: () => {
        shell.resize(terminal.cols, terminal.rows);
        onState({ phase: "Connected" });
      },
      onOutput: (data) => terminal.write(data),
      onEnd: (message) => onState({ phase: "Closed", message }),
    });
    terminal.onData(shell.write);
    terminal.onResize(({ cols, rows }) => shell.resize(cols, rows));
    const observer = new ResizeObserver(() => parent.clientHeight > 0 && fit.fit());
    observer.observe(parent);
    return () => {
      observer.disconnect();
      shell.close();
      terminal.dispose();
    };
  }, [path, container, onState]);
  return (
    <div className="card fill screen" role="group" aria-label="Shell">
      <div ref={element} />
    </div>
  );
}
