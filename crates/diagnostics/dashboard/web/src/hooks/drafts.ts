import { load, save } from "../api/storage";
import { Store } from "../api/store";
import { appended, mayBeSecret, type Draft } from "../model/drafts";
import { useStore } from "./store";

export const CREATE_DRAFT = "/create";

/** Unsaved edits by page. They outlive navigation, an expired session and, except for Secrets, a reload. */
export const drafts = new Store(JSON.parse(load("drafts", "sessionStorage") || "{}") as Record<string, Draft>);

drafts.subscribe(() => {
  const storable = Object.entries(drafts.get()).filter(([, draft]) => !mayBeSecret(draft));
  save("drafts", JSON.stringify(Object.fromEntries(storable)), "sessionStorage");
});

addEventListener("beforeunload", (event) => {
  if (Object.keys(drafts.get()).length > 0) event.preventDefault();
});

export function setDraft(route: string, draft?: Draft) {
  const others = Object.fromEntries(Object.entries(drafts.get()).filter(([key]) => key !== route));
  drafts.set(draft && draft.text !== draft.base ? { ...others, [route]: draft } : others);
}

/** Adds a document to the Create page, after anything already typed there. */
export function appendToCreateDraft(text: string, namespace: string) {
  setDraft(CREATE_DRAFT, appended(drafts.get()[CREATE_DRAFT], text, namespace));
}

export function setCreateNamespace(namespace: string) {
  const draft = drafts.get()[CREATE_DRAFT];
  if (draft) setDraft(CREATE_DRAFT, { ...draft, namespace });
}

export const useDraft = (route: string): Draft | undefined => useStore(drafts)[route];
