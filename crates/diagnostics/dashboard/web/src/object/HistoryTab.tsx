import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { History } from "lucide-react";
import { useState } from "react";
import { requestText } from "../api/http";
import { Button } from "../components/Button";
import { HistoryFailure } from "../components/HistoryFailure";
import { Empty, Loading, Notice } from "../components/states";
import { needsVolume } from "../model/restore";
import { formatAge } from "../model/time";
import type { KubeObject } from "../model/types";
import { parseExactJson } from "../model/yaml";
import { HistoryVersion, RestoreButton, type Version } from "./HistoryVersion";
import type { ObjectAddress } from "./props";

const PAGE_SIZE = 20;

interface ObjectHistory {
  retentionSeconds: number;
  redacted: boolean;
  warnings: string[];
  versions: Version[];
}

export default function HistoryTab({ object, ...address }: ObjectAddress & { object?: KubeObject }) {
  const [limit, setLimit] = useState(PAGE_SIZE);
  const { data, error } = useQuery({
    queryKey: ["history", address.path, object?.metadata.resourceVersion],
    queryFn: async ({ signal }) =>
      parseExactJson<ObjectHistory>((await requestText(`${address.path}/history`, { signal })).text),
    placeholderData: keepPreviousData,
    gcTime: 0,
  });
  if (error) return <HistoryFailure error={error} title="History is not available" missing="history for this kind" />;
  if (!data) return <Loading />;

  const retention = `Changes are kept for up to ${formatAge(Number(data.retentionSeconds) * 1000)}.`;
  const versions = data.versions.toReversed();
  return (
    <>
      {data.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {warning}
        </Notice>
      ))}
      {versions.length === 0 ? (
        <Empty icon={History} title="No history">
          <p>{retention}</p>
        </Empty>
      ) : (
        <p className="muted">
          {retention} Status updates are not recorded. {data.redacted && "Secret values are never shown."}
        </p>
      )}
      <ol className="timeline">
        {versions.slice(0, limit).map((version, index) => {
          const current = index === 0 && version.operation !== "Deleted";
          return (
            <HistoryVersion
              key={version.resourceVersion + version.operation}
              version={version}
              previous={versions[index + 1]}
              current={current}
            >
              {!current && !data.redacted && (object !== undefined || !needsVolume(version.object)) && (
                <RestoreButton {...address} version={version} exists={object !== undefined} />
              )}
            </HistoryVersion>
          );
        })}
      </ol>
      {versions.length > limit && <Button onClick={() => setLimit(limit + PAGE_SIZE)}>Show older versions</Button>}
    </>
  );
}
