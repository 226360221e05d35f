import { useLayoutEffect, useState } from "preact/hooks";
import { go } from "../address.ts";
import { useAnswer } from "../api.ts";
import type { Timeline } from "../messages.ts";
import { age, moment } from "../words.ts";

const STEPS = 200;
const REFRESH_MS = 5000;

/** The time slider, with a mark for each policy change. Its scale is finer for recent times. */
export function Slider({ at }: { at: string }) {
  const { value: timeline } = useAnswer<Timeline | null>("timeline", REFRESH_MS);
  const [dragged, setDragged] = useState<number>();
  useLayoutEffect(() => setDragged(undefined), [at]);
  const now = timeline?.now_ms ?? Date.now();
  const span = Math.max(1000, now - (timeline?.oldest_ms ?? now));
  const timeAt = (step: number) => now - Math.ceil(span * (1 - step / STEPS) ** 2);
  const stepOf = (ms: number) => STEPS * (1 - Math.sqrt(Math.min(1, Math.max(0, now - ms) / span)));
  const time = dragged === undefined ? Date.parse(at) : timeAt(dragged);
  const text = time ? moment(time) : at || "now";
  const choose = (step: number) => go({ at: step === STEPS ? "" : new Date(timeAt(step)).toISOString() });
  return (
    <div class="slider line">
      <span class="muted">{timeline ? `${age(span / 1000)} ago` : timeline === null ? "no history" : ""}</span>
      <div class="track grows">
        {timeline?.changes.map((change) => (
          <i
            style={{ left: `${(100 * stepOf(change.time_ms)) / STEPS}%` }}
            title={`${moment(change.time_ms)}: ${change.summary}`}
          />
        ))}
        <input
          type="range"
          aria-label="Time"
          aria-valuetext={text}
          max={STEPS}
          disabled={!timeline}
          value={dragged ?? stepOf(time || now)}
          onInput={(event) => setDragged(event.currentTarget.valueAsNumber)}
          onChange={(event) => choose(event.currentTarget.valueAsNumber)}
        />
      </div>
      <time>{text}</time>
      <button class="live" aria-pressed={!at} onClick={() => go({ at: "" })}>
        Live
      </button>
    </div>
  );
}
