import { keepPreviousData, useMutation, useQuery } from "@tanstack/react-query";
import { Eye, EyeOff } from "lucide-react";
import { useMemo, useState } from "react";
import { readExact, update } from "../../api/update";
import { Badge } from "../../components/Badge";
import { Button } from "../../components/Button";
import { CopyButton } from "../../components/CopyButton";
import { Editor } from "../../components/Editor";
import { Checkbox } from "../../components/inputs";
import { Empty, ErrorNotice, Failure, Loading } from "../../components/states";
import { toast } from "../../components/Toast";
import { useCan } from "../../hooks/access";
import { drafts, setDraft, useDraft } from "../../hooks/drafts";
import { useKeys } from "../../hooks/keys";
import type { Draft } from "../../model/drafts";
import { editable } from "../../model/edit";
import { omit } from "../../model/json";
import { toYaml } from "../../model/yaml";
import type { ObjectProps } from "../props";
import { ConflictDialog, DiscardButton, ReviewDialog } from "./dialogs";

function YamlEditor({ resource, object, path, route }: ObjectProps) {
  const allowed = useCan("update", resource, object.metadata);
  const draft = useDraft(route);
  const [withStatus, setWithStatus] = useState(false);
  // The watched object has passed through JSON.parse, which rounds large integers.
  const { data, error, refetch } = useQuery({
    queryKey: ["yaml", path, object.metadata.resourceVersion],
    queryFn: () => readExact(path),
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  const stored = useMemo(
    () => data && toYaml(withStatus ? { ...data, metadata: omit(data.metadata, ["managedFields"]) } : editable(data)),
    [data, withStatus],
  );

  const submit = useMutation({
    mutationFn: ({ base, text, dryRun }: Draft & { dryRun: boolean }) => update(path, base, text, dryRun),
    onSuccess: async (result, { text, dryRun }) => {
      if (dryRun || result.type !== "accepted") return;
      await refetch();
      if (drafts.get()[route]?.text === text) setDraft(route);
      toast("Changes applied");
    },
    gcTime: 0,
  });
  const review = (edit = draft) => edit && !submit.isPending && submit.mutate({ ...edit, dryRun: true });
  useKeys({ "mod+s": () => review() });

  const text = draft?.text ?? stored;
  if (text === undefined) return error ? <Failure error={error} /> : <Loading />;
  if (allowed === undefined && !draft) return <Loading />;

  // A result describes the text that was submitted, not what has been typed since.
  const result = submit.variables?.text === text ? submit.data : undefined;
  const edit = (changed: string) => {
    if (submit.isSuccess) submit.reset();
    setDraft(route, { base: draft?.base ?? text, text: changed });
  };
  const merge = (merged: Draft) => {
    setDraft(route, merged);
    review(merged);
  };
  return (
    <>
      <div className="row">
        <Checkbox label="Show status" value={withStatus} onChange={setWithStatus} disabled={draft !== undefined} />
        {draft && <Badge tone="warning" label="Unsaved changes" />}
        {(!allowed || withStatus) && <Badge tone="neutral" label="Read-only" />}
        <span className="grow" />
        <CopyButton text={text} label="Copy YAML" />
        <DiscardButton route={route} />
        <Button
          variant="primary"
          title="Ctrl+S"
          disabled={!draft || !allowed || submit.isPending}
          aria-busy={submit.isPending}
          onClick={() => review()}
        >
          Review changes
        </Button>
      </div>
      {draft && <ErrorNotice error={submit.error} />}
      <Editor value={text} onChange={allowed && !withStatus ? edit : undefined} />
      {draft && result?.type === "conflict" && (
        <ConflictDialog
          base={draft.base}
          conflict={result}
          onMerge={() => merge({ base: result.latest, text: result.merged })}
          onClose={submit.reset}
        />
      )}
      {draft && result?.type === "accepted" && submit.variables?.dryRun && (
        <ReviewDialog
          base={draft.base}
          result={result}
          onApply={() => submit.mutate({ ...draft, dryRun: false })}
          onClose={submit.reset}
        />
      )}
    </>
  );
}

export default function YamlTab(props: ObjectProps) {
  const [revealed, setRevealed] = useState(props.resource.id !== "secrets");
  if (revealed) return <YamlEditor {...props} />;
  return (
    <Empty icon={EyeOff} title="Secret values are hidden">
      <p>The YAML contains this Secret's values, encoded in base64.</p>
      <Button icon={Eye} onClick={() => setRevealed(true)}>
        Reveal YAML
      </Button>
    </Empty>
  );
}
