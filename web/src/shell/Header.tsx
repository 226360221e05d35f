import "./header.css";
import { go, linkTo } from "../address.ts";
import logo from "./logo.svg";
import { IconButton } from "./parts.tsx";

const VIEWS = { "": "Flows", "what-if": "What if", cluster: "Cluster" };
const THEME = "cilia.theme";
const root = document.documentElement;
root.dataset.theme = localStorage.getItem(THEME) ?? "";

function switchTheme() {
  const present = root.dataset.theme || (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
  root.dataset.theme = present === "dark" ? "light" : "dark";
  localStorage.setItem(THEME, root.dataset.theme);
}

function follow(event: MouseEvent, view: string) {
  if (event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  go({ view });
}

export function Header({ view }: { view: string }) {
  return (
    <header class="top">
      <h1>
        <img src={logo} alt="" width={26} height={26} />
        Cilia <span>Hubble</span>
      </h1>
      <nav aria-label="Views">
        {Object.entries(VIEWS).map(([key, title]) => (
          <a
            href={linkTo({ view: key })}
            aria-current={key === view ? "page" : undefined}
            onClick={(event) => follow(event, key)}
          >
            {title}
          </a>
        ))}
      </nav>
      <IconButton icon="theme" label="Switch between light and dark" onClick={switchTheme} />
    </header>
  );
}
