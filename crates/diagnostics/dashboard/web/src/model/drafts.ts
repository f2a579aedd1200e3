export interface Draft {
  /** The YAML that the edit started from. */
  base: string;
  text: string;
  /** On the Create page, where objects without a namespace go. */
  namespace?: string;
}

/** Adds a document to a draft of the Create page. The documents that it already has keep their namespace. */
export function appended(draft: Draft | undefined, text: string, namespace: string): Draft {
  if (!draft?.text.trim()) return { base: "", text, namespace };
  return { base: "", text: `${draft.text.replace(/\n$/, "")}\n---\n${text}`, namespace: draft.namespace || namespace };
}

/** Matches a key and the start of its value in YAML or JSON, also inside a string or a comment. */
const entry = (key: string, value = "") =>
  new RegExp(String.raw`\b${key}[\\"']*\s*:\s*(?:[!&|>]\S*\s+|#.*\n\s*)*[\\"']*${value}`, "i");

const STRING_DATA = entry("stringData");
const DATA = entry("data");
/** An alias or an escape can also stand for Secret. */
const SECRET_KIND = entry("kind", String.raw`(?:Secret(?:List)?\b|\*|\w*\\[xu])`);
const OTHER_CORE_KIND = entry(
  "kind",
  "(?:ConfigMap|Endpoints|Event|LimitRange|Namespace|Node|PersistentVolume|Pod|Replication|ResourceQuota|Service)",
);
const OTHER_GROUP = entry("apiVersion", String.raw`[\w.-]+/`);

function documentMayBeSecret(text: string): boolean {
  if (STRING_DATA.test(text)) return true;
  // The kind may be mistyped, or not typed yet.
  if (!SECRET_KIND.test(text)) return DATA.test(text) && !OTHER_CORE_KIND.test(text) && !OTHER_GROUP.test(text);
  // Without data, an object of another kind only refers to a Secret, as a Gateway does.
  const [, kind = ""] = /^kind: *(.*)/m.exec(text) ?? /\bkind"?: *(.*)/.exec(text) ?? [];
  return DATA.test(text) || !/^["']?(?!Secret\b|\w*List\b)\w+["']?\s*(?:$|[,#])/i.test(kind);
}

/** Returns whether a draft must stay out of browser storage. It is not parsed, because it is often incomplete. */
export const mayBeSecret = ({ base, text }: Draft) => `${base}\n---\n${text}`.split(/^---/m).some(documentMayBeSecret);
