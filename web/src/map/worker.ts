import { layOut } from "./layout.ts";

onmessage = ({ data }) => postMessage(layOut(JSON.parse(data)));
