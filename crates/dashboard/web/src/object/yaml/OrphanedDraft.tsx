import { navigate } from "wouter/use-browser-location";
import { Button } from "../../components/Button";
import { Notice } from "../../components/states";
import { appendToCreateDraft, CREATE_DRAFT, setDraft, type Draft } from "../../hooks/drafts";
import { useNamespace } from "../../hooks/url";
import { withQuery } from "../../model/routes";
import { DiscardButton } from "./dialogs";

/** Offers the unsaved edits of an object that has been deleted or cannot be read. */
export default function OrphanedDraft({ route, draft, error }: { route: string; draft: Draft; error?: Error }) {
  const ns = useNamespace();
  function recreate() {
    appendToCreateDraft(draft.text);
    setDraft(route);
    navigate(withQuery(CREATE_DRAFT, { ns }));
  }
  return (
    <Notice
      tone="warning"
      action={
        <>
          <DiscardButton route={route} />
          <Button onClick={recreate}>Open as a new object</Button>
        </>
      }
    >
      <strong>Your edits are kept.</strong> {error?.message ?? "The object was deleted while you were editing."}
    </Notice>
  );
}
