import { createRoot } from "react-dom/client";
import { connectApp } from "tidemark-client/app";
import { useCall, useQuery } from "tidemark-client/react";
import type { Api } from "./api.js";

const { user = "ada", url = "http://127.0.0.1:8787" } = Object.fromEntries(new URLSearchParams(location.search));
const signIn = { method: "POST", body: JSON.stringify({ sub: user, expires_in: 10 }) };
const token = async () => (await (await fetch(`${url}/tidemark/v1/apps/todo/test-token`, signIn)).json()).result.token;
const app = connectApp<Api>({ url, app: "todo", token });

function Field({ label, send }: { label: string; send: (text: string) => Promise<unknown> }) {
  const action = (form: FormData) => void send(String(form.get("text"))).catch(alert);
  return (
    <form action={action}>
      <input name="text" placeholder={label} required />
    </form>
  );
}

function List({ owner }: { owner: string }) {
  const { rows, status } = useQuery(app, "todos", { owner });
  const add = useCall(app, "add", {
    optimistic: (local, { id, title }) => local.put("todos", { owner }, "id", { id, title, done: 0 }),
  });
  const tick = useCall(app, "tick", { optimistic: (local, todo) => local.update("todos", { owner }, "id", todo) });
  return (
    <section id={owner} className={status}>
      <h2>{owner}'s list</h2>
      {rows?.map(({ id, title, done }) => (
        <label key={id} style={{ display: "block" }}>
          <input type="checkbox" checked={done === 1} onChange={() => tick({ id, done: 1 - done }).catch(alert)} />
          {title}
        </label>
      ))}
      <Field label="Add" send={(title) => add({ id: crypto.randomUUID(), owner, title })} />
    </section>
  );
}

function Lists() {
  const { rows, error } = useQuery(app, "lists", {});
  return (
    <main>
      {error?.message ?? rows?.map(({ owner }) => <List key={owner} owner={owner} />)}
      <Field label="Share my list with" send={(guest) => app.call("share", { guest })} />
      <Field label="Stop sharing with" send={(guest) => app.call("unshare", { guest })} />
    </main>
  );
}

createRoot(document.body).render(<Lists />);
