import { navigate } from "wouter/use-browser-location";
import { Button } from "../../components/Button";
import { Notice, SignInAgain } from "../../components/states";
import { appendToCreateDraft, CREATE_DRAFT, setDraft } from "../../hooks/drafts";
import { useNamespace } from "../../hooks/url";
import type { Draft } from "../../model/drafts";
import { hasCode } from "../../model/errors";
import { equal, omit } from "../../model/json";
import { restorable } from "../../model/restore";
import { withQuery } from "../../model/routes";
import { parseManifests, toYaml } from "../../model/yaml";
import { DiscardButton } from "./dialogs";

/** Text that needs no change, or does not parse, is kept as it was typed. */
function withoutBindings(text: string, namespace: string): string {
  try {
    const objects = parseManifests(text);
    const unbound = objects.map((object) =>
      // The draft that it joins may have another namespace.
      restorable({ ...object, metadata: { ...(namespace && { namespace }), ...omit(object.metadata, []) } }),
    );
    return equal(objects, unbound) ? text : unbound.map(toYaml).join("---\n");
  } catch {
    return text;
  }
}

interface Props {
  route: string;
  namespace: string;
  draft: Draft;
  error?: Error;
}

/** Offers the unsaved edits of an object that has been deleted or cannot be read. */
export default function OrphanedDraft({ route, namespace, draft, error }: Props) {
  const ns = useNamespace();
  function recreate() {
    appendToCreateDraft(withoutBindings(draft.text, namespace), namespace);
    setDraft(route);
    navigate(withQuery(CREATE_DRAFT, { ns }));
  }
  return (
    <Notice
      tone="warning"
      action={
        <>
          <DiscardButton route={route} />
          {hasCode(error, 401) ? <SignInAgain /> : <Button onClick={recreate}>Open as a new object</Button>}
        </>
      }
    >
      <strong>Your edits are kept.</strong> {error?.message ?? "The object was deleted while you were editing."}
    </Notice>
  );
}
