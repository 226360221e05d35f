import { keepToken } from "../api.ts";

function signIn(event: SubmitEvent) {
  event.preventDefault();
  keepToken(String(new FormData(event.target as HTMLFormElement).get("token")));
  location.reload();
}

export function SignIn() {
  return (
    <main class="sheet">
      <form class="card sign-in" onSubmit={signIn}>
        <h2>A valid token is needed</h2>
        <p class="muted">
          For a local cluster, <code>cilia ui</code> prints a link that includes the token. Otherwise, read it from the
          token file; hubble logs the path of that file at startup.
        </p>
        <input name="token" spellcheck={false} aria-label="Token" placeholder="Token" autocomplete="off" required />
        <button class="primary">Sign in</button>
      </form>
    </main>
  );
}
