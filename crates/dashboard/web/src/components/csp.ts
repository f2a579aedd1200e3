export const nonce = document.querySelector<HTMLMetaElement>("meta[name=csp-nonce]")?.content ?? "";

/**
 * Returns a document for xterm.js, which has no CSP option. Its style elements get the nonce, and its style
 * attributes are set through the CSSOM. The page's own document is not changed.
 */
export function terminalDocument(): Document {
  function createElement(tag: string) {
    const element = document.createElement(tag);
    if (tag === "style") element.nonce = nonce;
    element.setAttribute = (name, value) => {
      if (name === "style") element.style.cssText = value;
      else Element.prototype.setAttribute.call(element, name, value);
    };
    return element;
  }
  return new Proxy(document, {
    get(target, key) {
      const value: unknown = key === "createElement" ? createElement : Reflect.get(target, key);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}
