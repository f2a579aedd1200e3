import { isScalar, parseAllDocuments, parse, stringify, visit, type Document, type ScalarTag, type Tags } from "yaml";
import { isFields, textField, toJson, type Fields } from "./json.ts";

/** Matches the API server's request size limit. */
export const MAX_INPUT_SIZE = 3 * 1024 * 1024;
export const TOO_LARGE = "The YAML is larger than 3 MiB.";
const MAX_OBJECTS = 500;

// kubectl reads YAML 1.1 booleans and integers, but not its dates or base-60 numbers.
const YAML_1_1: ScalarTag[] = [
  {
    tag: "tag:yaml.org,2002:bool",
    default: true,
    test: /^(?:[yYnN]|[yY]es|YES|[nN]o|NO|[oO]n|ON|[oO]ff|OFF)$/,
    resolve: (text) => /^(?:y|on)/i.test(text),
  },
  {
    tag: "tag:yaml.org,2002:int",
    default: true,
    test: /^[-+]?(?:0o?[0-7][0-7_]*|0b[01][01_]*|0x[\da-fA-F][\da-fA-F_]*|[1-9][\d_]*)$/,
    resolve: (text) => BigInt(text.replace(/[-+_]/g, "").replace(/^0(?=\d)/, "0o")) * (text.startsWith("-") ? -1n : 1n),
  },
];
const SCHEMA = {
  schema: "core",
  merge: true,
  resolveKnownTags: false,
  customTags: (tags: Tags) => [...YAML_1_1, ...tags],
};

/** The library's own duplicate check takes quadratic time. */
function rejectDuplicateKeys(document: Document, text: string) {
  visit(document, {
    Map(_, map) {
      const seen = new Set<unknown>();
      for (const { key } of map.items) {
        if (!isScalar(key)) continue;
        if (seen.has(key.value))
          throw new Error(
            `Duplicate key "${String(key.value)}" at line ${text.slice(0, key.range?.[0]).split("\n").length}.`,
          );
        seen.add(key.value);
      }
    },
  });
}

function checkManifest(value: unknown, index: number): Fields {
  if (!isFields(value)) throw new Error(`Object ${index + 1} must be a mapping with apiVersion and kind.`);
  for (const key of ["apiVersion", "kind"]) {
    if (!textField(value, key)) throw new Error(`Object ${index + 1} has no ${key}.`);
  }
  try {
    toJson(value);
  } catch (error) {
    throw error instanceof RangeError ? new Error(`Object ${index + 1} is too large or has a recursive alias.`) : error;
  }
  return value;
}

/** Parses YAML or JSON manifests. Skips empty documents and expands Lists. Throws on the first error. */
export function parseManifests(input: string): Fields[] {
  if (input.length > MAX_INPUT_SIZE) throw new Error(TOO_LARGE);
  const text = input.replace(/(^|\n)\uFEFF/g, "$1").replace(/\r\n?/g, "\n");
  const documents = parseAllDocuments(text, { ...SCHEMA, intAsBigInt: true, stringKeys: true, uniqueKeys: false });
  const values = [...documents].flatMap((document): unknown[] => {
    const error = document.errors[0] ?? document.warnings[0];
    if (error) throw new Error(error.message.split(":\n")[0]);
    rejectDuplicateKeys(document, text);
    const value: unknown = document.toJS();
    if (isFields(value) && textField(value, "kind").endsWith("List") && Array.isArray(value.items)) return value.items;
    return value === null ? [] : [value];
  });
  if (values.length === 0) throw new Error("The YAML contains no objects.");
  if (values.length > MAX_OBJECTS) throw new Error(`The YAML contains more than ${MAX_OBJECTS} objects.`);
  return values.map(checkManifest);
}

/** Parses a JSON response without rounding integers above 2^53. */
export function parseExactJson<T = Fields>(text: string): T {
  const hasLongNumber = /[:,[]\s*-?\d{16}/.test(text);
  return (
    hasLongNumber ? parse(text, { schema: "json", intAsBigInt: true, uniqueKeys: false }) : JSON.parse(text)
  ) as T;
}

const INVISIBLE = /[\x7f-\x9f\u2028\u2029\uFEFF\p{Bidi_Control}]/gu;

/** Quotes text that would be ambiguous or partly invisible as a plain or block scalar. */
const QUOTED_TEXT: ScalarTag = {
  tag: "tag:yaml.org,2002:str",
  default: true,
  identify: (value) => typeof value === "string" && (/^<<$|^\s+$/.test(value) || value.search(INVISIBLE) >= 0),
  resolve: (text) => text,
  stringify: ({ value }) =>
    JSON.stringify(value).replace(
      INVISIBLE,
      (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
    ),
};

/** Writes YAML that both `parseManifests` and kubectl read back unchanged. */
export function toYaml(value: unknown): string {
  return stringify(value, {
    customTags: (tags) => [QUOTED_TEXT, ...YAML_1_1, ...tags],
    compat: "yaml-1.1",
    lineWidth: 0,
    sortMapEntries: true,
    aliasDuplicateObjects: false,
    doubleQuotedAsJSON: true,
  });
}
