import "./shell/theme.css";
import "./shell/parts.css";
import { render } from "preact";
import { useState } from "preact/hooks";
import { go, useAddress, useEvent } from "./address.ts";
import { takeToken } from "./api.ts";
import { Cluster } from "./cluster/Cluster.tsx";
import { Flows } from "./flows/Flows.tsx";
import { WhatIf } from "./policy/WhatIf.tsx";
import { Header } from "./shell/Header.tsx";
import { SignIn } from "./shell/SignIn.tsx";

function Page() {
  const address = useAddress();
  const [isRefused, setRefused] = useState(false);
  const [draft, setDraft] = useState("");
  useEvent("unauthorized", () => setRefused(true));
  useEvent("hashchange", () => takeToken() && location.reload());

  function tryPolicy(text: string) {
    setDraft(text);
    go({ view: "what-if" });
  }

  function view() {
    if (isRefused) return <SignIn />;
    if (address.view === "what-if") return <WhatIf draft={draft} onDraft={setDraft} />;
    if (address.view === "cluster") return <Cluster />;
    return <Flows address={address} onTry={tryPolicy} />;
  }

  return (
    <>
      <Header view={address.view} />
      {view()}
    </>
  );
}

takeToken();
render(<Page />, document.getElementById("page")!);
