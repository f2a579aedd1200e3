import { useMutation, useQueryClient } from "@tanstack/react-query";
import { Upload } from "lucide-react";
import { useEffect, useRef, useState } from "react";
import { createAll, type CreateResult } from "../api/create";
import { session } from "../api/session";
import { Badge } from "../components/Badge";
import { Button } from "../components/Button";
import { Editor } from "../components/Editor";
import { Card, PageHeader, SimpleTable } from "../components/layout";
import { ObjectLink } from "../components/ObjectLink";
import { ErrorNotice, Notice } from "../components/states";
import { useCanCreate } from "../hooks/access";
import { appendToCreateDraft, CREATE_DRAFT, drafts, setDraft, useDraft } from "../hooks/drafts";
import { useStore } from "../hooks/store";
import { setParam, useNamespace } from "../hooks/url";
import { MAX_INPUT_SIZE, parseManifests, TOO_LARGE } from "../model/yaml";

const TONES = { Created: "ok", Valid: "ok", "Not checked": "neutral", Failed: "error" } as const;

async function openFile(file: File, namespace: string) {
  if (file.size === 0) throw new Error(`${file.name} is empty.`);
  if (file.size > MAX_INPUT_SIZE) throw new Error(TOO_LARGE);
  const bytes = new Uint8Array(await file.arrayBuffer());
  // Windows PowerShell writes UTF-16 with a byte order mark.
  const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
  try {
    appendToCreateDraft(new TextDecoder(encoding, { fatal: true }).decode(bytes), namespace);
  } catch {
    throw new Error(`${file.name} is not UTF-8 or UTF-16 text.`);
  }
}

function Results({ results }: { results: CreateResult[] }) {
  return (
    <div className="results" aria-live="polite">
      <Card title="Results">
        <SimpleTable headings={["Result", "Object", "Details"]}>
          {results.map(({ ref, outcome, message }, index) => (
            <tr key={index}>
              <td>
                <Badge tone={TONES[outcome]} label={outcome} />
              </td>
              <td>{outcome === "Created" ? <ObjectLink to={ref} /> : `${ref.kind}/${ref.name}`}</td>
              <td className="prose">{message}</td>
            </tr>
          ))}
        </SimpleTable>
      </Card>
    </div>
  );
}

export default function CreatePage() {
  const queries = useQueryClient();
  const own = useStore(session).namespace;
  const selected = useNamespace() || own || "default";
  const draft = useDraft(CREATE_DRAFT);
  // A draft keeps its namespace until the user picks another on this page. The top bar follows it.
  const namespace = draft?.namespace || selected;
  useEffect(() => {
    if (namespace !== selected) setParam("ns", namespace);
  }, [namespace, selected]);
  const allowed = useCanCreate(namespace);
  const text = draft?.text ?? "";
  const fileInput = useRef<HTMLInputElement>(null);
  const [partial, setPartial] = useState<CreateResult[]>([]);
  const open = useMutation({ mutationFn: (file: File) => openFile(file, namespace) });
  const create = useMutation({
    mutationFn: async ({ dryRun }: { dryRun: boolean }) => {
      open.reset();
      const results = await createAll(parseManifests(text), namespace, dryRun, partial);
      const complete = results.every(({ outcome }) => outcome === "Created");
      setPartial(complete ? [] : results);
      if (complete && drafts.get()[CREATE_DRAFT]?.text === text) setDraft(CREATE_DRAFT);
      if (!dryRun) void queries.invalidateQueries({ queryKey: ["discovery"] });
      return results;
    },
  });
  const disabled = !allowed || !text.trim() || create.isPending;
  return (
    <>
      <PageHeader
        title="Create from YAML"
        detail={
          <span>
            Objects without a namespace go to <strong>{namespace}</strong>
          </span>
        }
      >
        <input
          ref={fileInput}
          type="file"
          accept=".yaml,.yml,.json"
          hidden
          onChange={({ target }) => {
            if (target.files?.[0]) open.mutate(target.files[0]);
            target.value = "";
          }}
        />
        <Button icon={Upload} onClick={() => fileInput.current?.click()}>
          Open file
        </Button>
        <Button disabled={disabled} onClick={() => create.mutate({ dryRun: true })}>
          Dry run
        </Button>
        <Button
          variant="primary"
          disabled={disabled}
          aria-busy={create.isPending}
          onClick={() => create.mutate({ dryRun: false })}
        >
          Create
        </Button>
      </PageHeader>
      {!allowed && (
        <Notice tone="neutral">You do not have permission to create objects in namespace {namespace}.</Notice>
      )}
      <ErrorNotice error={open.error ?? create.error} />
      {create.data && open.isIdle && <Results results={create.data} />}
      <Editor value={text} onChange={(text) => setDraft(CREATE_DRAFT, { base: "", text, namespace })} />
    </>
  );
}
