/** Requests to hubble. The token is not a cookie, because cookies go to every port of a host. */
import { useEffect, useState } from "preact/hooks";

const TOKEN = "cilia.token";

/** A request failed with a client error, so a retry would fail too. */
export class Refusal extends Error {}

export function keepToken(token: string) {
  localStorage.setItem(TOKEN, token.replace(/[^!-~]/g, ""));
}

/** Move the token from the URL to storage, so the URL can be shared. Return true if it had one. */
export function takeToken(): boolean {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (!token) return false;
  keepToken(token);
  history.replaceState(null, "", location.pathname + location.search);
  return true;
}

export function path(call: string, query: Record<string, string>): string {
  return `${call}?${new URLSearchParams(query)}`;
}

export async function request(call: string, options: RequestInit = {}): Promise<Response> {
  const headers = { Authorization: `Bearer ${localStorage.getItem(TOKEN) ?? ""}` };
  const response = await fetch(`api/${call}`, { ...options, headers }).catch(() => {
    throw new Error("Hubble is not responding");
  });
  if (response.status === 401) dispatchEvent(new Event("unauthorized"));
  if (!response.ok) throw new (response.status < 500 ? Refusal : Error)(await response.text());
  return response;
}

/** Yield the messages of a newline-delimited JSON response. */
export async function* messagesOf<T>(response: Response): AsyncGenerator<T> {
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let piece = await reader.read(); !piece.done; piece = await reader.read()) {
    const lines = (rest + piece.value).split("\n");
    rest = lines.pop()!;
    for (const line of lines) yield JSON.parse(line);
  }
}

export interface Answer<T> {
  value?: T;
  error?: string;
}

/** Fetch a value, and refresh it every `periodMs` if set. An error keeps the previous value. */
export function useAnswer<T>(call: string, periodMs = 0): Answer<T> {
  const [answer, setAnswer] = useState<Answer<T>>({});
  useEffect(() => {
    const stop = new AbortController();
    async function ask() {
      if (stop.signal.aborted) return;
      try {
        if (!periodMs || !document.hidden)
          setAnswer({ value: await (await request(call, { signal: stop.signal })).json() });
      } catch (error) {
        if (!stop.signal.aborted) setAnswer(({ value }) => ({ value, error: (error as Error).message }));
      }
      if (periodMs) setTimeout(ask, periodMs);
    }
    setAnswer({});
    ask();
    return () => stop.abort();
  }, [call]);
  return answer;
}
