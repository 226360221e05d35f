/** Keeps the page's state in the URL, so that a shared link shows the same view. */
import { useEffect, useState } from "preact/hooks";

const KEYS = ["view", "filter", "at", "focus", "toggled", "from", "to"] as const;
export type Address = Record<(typeof KEYS)[number], string>;

export function read(): Address {
  const query = new URLSearchParams(location.search);
  return Object.fromEntries(KEYS.map((key) => [key, query.get(key) ?? ""])) as Address;
}

export function linkTo(change: Partial<Address>): string {
  const query = String(new URLSearchParams(Object.entries({ ...read(), ...change }).filter(([, value]) => value)));
  return location.pathname + (query && `?${query.replaceAll("%2F", "/").replaceAll("%3A", ":")}`);
}

export function go(change: Partial<Address>) {
  if (linkTo(change) === linkTo({})) return;
  history.pushState(null, "", linkTo(change));
  dispatchEvent(new Event("popstate"));
}

export function useAddress(): Address {
  const [address, setAddress] = useState(read);
  useEvent("popstate", () => setAddress(read()));
  return address;
}

export function useEvent<E extends Event>(name: string, listener: (event: E) => void) {
  useEffect(() => {
    addEventListener(name, listener as EventListener);
    return () => removeEventListener(name, listener as EventListener);
  }, []);
}

/** Handle a key that is pressed outside text fields. Escape is also handled inside them. */
export function useKey(key: string, act: () => void) {
  useEvent("keydown", (event: KeyboardEvent) => {
    const isTyped = key !== "Escape" && (event.target as Element).matches("input, textarea, select");
    if (event.key !== key || isTyped || event.ctrlKey || event.metaKey || event.altKey) return;
    if (key !== "Escape") event.preventDefault();
    act();
  });
}
