// Asks before an action that changes much.

import { $, attempt, say } from "./dom.js";

const dialog = $<HTMLDialogElement>("confirm-dialog");
const field = $<HTMLInputElement>("confirm-name");
const button = $<HTMLButtonElement>("confirm-do");
let asked: Question | undefined;

interface Question {
  /** The button shows the verb, and the title the verb and its object. */
  verb: string;
  object: string;
  text: string;
  /** The user must type this name first. */
  name?: string;
  act: () => Promise<unknown>;
}

export function confirmAction(question: Question): void {
  asked = question;
  say($("confirm-title"), `${question.verb} ${question.object}?`);
  say($("confirm-text"), question.text);
  say($("confirm-notice"), "");
  say(button, question.verb);
  field.value = "";
  $("confirm-typed").hidden = !question.name;
  button.disabled = !!question.name;
  dialog.showModal();
}

field.addEventListener("input", () => {
  button.disabled = field.value !== asked?.name;
});
$("confirm-cancel").addEventListener("click", () => dialog.close());
dialog.addEventListener("submit", (event) => {
  event.preventDefault();
  void attempt(button, $("confirm-notice"), async () => {
    await asked?.act();
    dialog.close();
  });
});
