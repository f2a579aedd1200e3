import { useEffect, useState, type ReactNode } from "react";
import { load, save } from "../api/storage";
import { Failure, Loading } from "../components/states";
import { useUser } from "../hooks/access";
import { drafts } from "../hooks/drafts";

/** Drafts outlive a session. If there are any, the page waits for the user's name, and drops another user's. */
export function DraftGuard({ children }: { children: ReactNode }) {
  const { data: user, error } = useUser();
  const [checked, setChecked] = useState(Object.keys(drafts.get()).length === 0);
  useEffect(() => {
    if (user === undefined) return;
    if (!checked && load("drafts-author", "sessionStorage") !== user) drafts.set({});
    save("drafts-author", user, "sessionStorage");
    // eslint-disable-next-line react-hooks/set-state-in-effect -- The page must render after the drafts are dropped.
    setChecked(true);
  }, [user, checked]);
  return checked ? children : <main className="sign-in">{error ? <Failure error={error} /> : <Loading />}</main>;
}
