// For each line "COUNT URL", posts COUNT requests concurrently, and prints their results on one line.
// The argument is the port on which to speak HTTP/2.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import http2 from "node:http2";
import https from "node:https";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";

const plain = new http.Agent({ keepAlive: true });
const secure = new https.Agent({ keepAlive: true, ca: readFileSync(process.env.SSL_CERT_FILE) });
const sessions = new Map();

async function postHttp1(url) {
  const [library, agent] = url.protocol === "https:" ? [https, secure] : [http, plain];
  const [response] = await once(library.request(url, { method: "POST", agent }).end("order"), "response");
  return `${response.statusCode} ${await text(response)}`;
}

async function postHttp2(url) {
  let session = sessions.get(url.origin);
  if (!session || session.closed || session.destroyed) {
    session = http2.connect(url.origin).on("error", console.error);
    sessions.set(url.origin, session);
  }
  const stream = session.request({ ":method": "POST", ":path": url.pathname + url.search }).end("order");
  const [headers] = await once(stream, "response");
  return `${headers[":status"]} ${await text(stream)}`;
}

for await (const line of createInterface({ input: process.stdin })) {
  const [count, target] = line.split(" ");
  const url = new URL(target);
  const post = url.port === process.argv[2] ? postHttp2 : postHttp1;
  const results = await Promise.all(Array.from({ length: count }, () => post(url).catch(String)));
  console.log(results.join("|").replace(/\s+/g, " "));
}
