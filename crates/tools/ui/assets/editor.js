
// The policy editor (src/pages/key/policy/form.rs). Tab keeps its meaning, and leaves the text.
addEventListener("DOMContentLoaded", () => {
  const editor = document.querySelector(".editor");
  if (!editor) return;
  const [gutter, area] = editor.children;
  const form = area.form;
  const policy = form.querySelector(".policy");
  const shown = area.defaultValue;
  const marks = [...gutter.children].map((line) => line.className);

  function update() {
    const { rowsMin, rowsMax } = editor.dataset;
    const lines = Math.min(area.value.split("\n").length, rowsMax);
    const isEdited = area.value !== shown;
    area.rows = Math.min(Math.max(lines + 1, rowsMin), rowsMax);
    while (gutter.children.length > lines) gutter.lastChild.remove();
    while (gutter.children.length < lines) gutter.append(document.createElement("div"));
    // Marks stay while their lines cannot have moved.
    [...gutter.children].forEach((line, index) => (line.className = lines === marks.length ? marks[index] : ""));
    form.querySelector("[data-edited]")?.toggleAttribute("hidden", !isEdited);
    form.querySelector("[name=save]")?.toggleAttribute("disabled", isEdited);
    if (form.elements.save) form.querySelector("[data-review]").classList.toggle("primary", isEdited);
  }

  // The tab keeps a draft, so that it outlasts a visit to another page, such as an approval.
  function storage(use) {
    try {
      return policy && use(sessionStorage, `draft ${policy.dataset.key}`);
    } catch {
      return null;
    }
  }
  const forget = () => storage((store, name) => store.removeItem(name));
  const isStored = () => policy?.hasAttribute("data-stored") && area.value === shown;
  function keep() {
    const draft = JSON.stringify({ text: area.value, opened: form.elements.opened.value });
    if (isStored()) forget();
    else storage((store, name) => store.setItem(name, draft));
  }

  const draft = storage((store, name) => JSON.parse(store.getItem(name)));
  const offer = form.querySelector("[data-draft]");
  if (isStored() && draft && draft.text !== shown) offer.hidden = false;
  else keep();

  function goTo(line) {
    const start = area.value.split("\n", line - 1).reduce((sum, text) => sum + text.length + 1, 0);
    area.focus({ preventScroll: true });
    area.setSelectionRange(start, start);
    gutter.children[line - 1]?.scrollIntoView({ block: "center" });
  }

  form.addEventListener("click", (event) => {
    const { dataset } = event.target;
    if ("goToLine" in dataset) {
      event.preventDefault();
      goTo(Number(dataset.goToLine));
    } else if ("restore" in dataset) {
      area.value = draft.text;
      form.elements.opened.value = draft.opened;
      offer.hidden = true;
      update();
      area.focus();
    } else if ("discard" in dataset) {
      forget();
      offer.hidden = true;
    }
  });

  area.addEventListener("input", () => {
    update();
    keep();
  });

  area.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.isComposing) return;
    if (event.ctrlKey || event.metaKey) return form.requestSubmit(form.querySelector("[data-review]"));
    const indent = area.value.slice(0, area.selectionStart).split("\n").pop().match(/^[ \t]*/)[0];
    // Unlike an assignment, this command can be undone.
    if (document.execCommand("insertText", false, `\n${indent}`)) event.preventDefault();
  });

  update();
  gutter.querySelector(".info")?.scrollIntoView({ block: "center" });
});
