import type { Terminal } from "@xterm/xterm";

export const nonce = document.querySelector<HTMLMetaElement>("meta[name=csp-nonce]")?.content ?? "";

/** Opens a terminal so that its styles pass the CSP, for which xterm.js has no option. */
export function openTerminal(terminal: Terminal, parent: HTMLElement) {
  // xterm.js colours its spans with style attributes. The CSP allows the same styles through the CSSOM.
  HTMLSpanElement.prototype.setAttribute = function (name, value) {
    if (name === "style") this.style.cssText = value;
    else Element.prototype.setAttribute.call(this, name, value);
  };
  // It creates its style elements while it opens, and ignores `documentOverride` for that of the scrollbar.
  const { createElement } = document;
  document.createElement = (tag: string) => {
    const element = createElement.call(document, tag);
    if (tag === "style") element.nonce = nonce;
    return element;
  };
  try {
    terminal.open(parent);
  } finally {
    document.createElement = createElement;
  }
}
