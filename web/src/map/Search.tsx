import { useState } from "preact/hooks";
import { go, useKey } from "../address.ts";
import { Icon, Name } from "../shell/parts.tsx";

const MAX_FOUND = 8;

export function beginSearch() {
  document.getElementById("search")!.focus();
}

/** Searches all workloads, including folded ones, and focuses the map on the selection. */
export function Search({ names }: { names: string[] }) {
  const [text, setText] = useState("");
  const found = text
    ? names
        .filter((name) => name.includes(text.trim().toLowerCase()))
        .sort()
        .slice(0, MAX_FOUND)
    : [];
  useKey("f", beginSearch);
  useKey("Escape", () => setText(""));

  function choose(event: Event, focus?: string) {
    event.preventDefault();
    if (!focus) return;
    setText("");
    go({ focus, toggled: "" });
  }

  return (
    <form class="field search" onSubmit={(event) => choose(event, found[0])}>
      <Icon name="search" />
      <input
        id="search"
        aria-label="Find a workload"
        aria-keyshortcuts="f"
        placeholder="Find a workload"
        autocomplete="off"
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
      />
      {text && (
        <ul aria-label="Workloads found">
          {found.map((name) => (
            <li key={name}>
              <button type="button" onClick={(event) => choose(event, name)}>
                <Name name={name} />
              </button>
            </li>
          ))}
          {!found.length && <li class="empty">No matching workload</li>}
        </ul>
      )}
    </form>
  );
}
