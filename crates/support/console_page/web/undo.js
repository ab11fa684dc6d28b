// The dialog of an undo: its plan, the question, the progress and the result.

import { failureNote, keyDifference, keyLabel, kindBadge, selectionQuery } from "./differences.js";
import { button, byId, code, element, focusable, replaceKeepingFocus } from "./elements.js";
import { nameText } from "./format.js";
import { etcdctl } from "./session.js";
import { texts } from "./texts.js";

const PROGRESS_MS = 300;

const paragraph = (text, className = "") => element("p", { className }, text);

export class UndoDialog {
  /** `onWritten` is called when an undo has ended. */
  constructor(request, onWritten) {
    Object.assign(this, { request, onWritten, dialog: byId("undo-dialog"), turn: 0 });
  }

  show(title, body, ...buttons) {
    const heading = element("h2", { id: "undo-title" }, title);
    const { kind, text } = this.selection;
    const selected = element("p", { className: "muted" }, ...(text.length ? [`${texts.selections[kind]} `, code(nameText(text))] : [texts.top]));
    replaceKeepingFocus(
      this.dialog, heading, selected, element("div", { className: "body" }, ...body), element("div", { className: "buttons" }, ...buttons),
    );
    if (!this.dialog.open) this.dialog.showModal();
    // The first button never writes.
    if (!this.dialog.contains(document.activeElement)) buttons[0].focus();
  }

  closeButton(text) {
    return focusable("close", button(text, () => this.dialog.close()));
  }

  /** Shows the plan for putting a selection back to a time or a revision. Nothing is written yet. */
  async plan(selection, to, deletedOnly = false) {
    const turn = (this.turn += 1);
    this.selection = selection;
    const scope = focusable("scope", element("input", { type: "checkbox", checked: deletedOnly }));
    scope.addEventListener("change", () => this.plan(selection, to, scope.checked));
    const choice = element("label", { className: "check" }, scope, texts.deletedOnly);
    this.show(texts.undo, [choice, paragraph(texts.loading, "muted")], this.closeButton(texts.cancel));
    const result = await this.request("plan", { ...selectionQuery(selection), to, deleted_only: deletedOnly }).catch((failure) => failure);
    if (turn !== this.turn || !this.dialog.open) return;
    if (result instanceof Error) this.show(texts.undo, [failureNote(result)], this.closeButton(texts.close));
    else this.showPlan(result, choice);
  }

  showPlan(plan, choice) {
    const writes = plan.create + plan.update + plan.delete;
    const notes = [
      plan.is_from_archive && paragraph(texts.fromArchive, "muted"),
      plan.recreated > 0 && paragraph(texts.recreated(plan.recreated), "muted"),
      plan.is_terminating && paragraph(texts.terminating, "warning"),
      writes > 0 && !plan.is_atomic && paragraph(texts.notAtomic, "warning"),
      writes > 0 && paragraph(etcdctl.canWrite ? texts.guarded : texts.readOnlyUndo, "muted"),
    ];
    const steps = plan.writes.map((step) => {
      const details = element("details", {}, element("summary", {}, kindBadge(step.action), keyLabel(step)));
      details.addEventListener("toggle", () => details.append(keyDifference(this.request, step.key, plan.now, plan.to)), { once: true });
      return element("li", {}, details);
    });
    const confirm = button(texts.writeKeys(writes), () => this.start(plan), "primary");
    confirm.hidden = !writes || !etcdctl.canWrite;
    this.show(texts.undoTo(plan.to), [
      choice, element("p", {}, element("strong", {}, writes ? texts.planSummary(plan) : texts.nothingToUndo)),
      ...notes.filter(Boolean), stepList(steps, writes), ...leftOut(plan),
    ], this.closeButton(confirm.hidden ? texts.close : texts.cancel), confirm);
  }

  async start(plan) {
    const turn = (this.turn += 1);
    const isShown = () => turn === this.turn && this.dialog.open;
    const title = texts.undoTo(plan.to);
    this.show(title, [element("progress")], this.closeButton(texts.close));
    try {
      let report = await this.request("undo", { plan: plan.plan }, { method: "POST" });
      while (report.is_running && report.plan === plan.plan) {
        const progress = element("progress", { max: report.planned, value: report.written + report.left_out_count });
        if (isShown()) this.show(title, [progress, paragraph(texts.undoProgress(report))], this.closeButton(texts.close));
        await new Promise((resolve) => { setTimeout(resolve, PROGRESS_MS); });
        report = await this.request("undo", {});
      }
      // A result that needs attention appears even if the dialog was closed.
      if (turn === this.turn && (isShown() || report.failure || report.left_out_count)) this.showResult(title, report);
    } catch (failure) {
      if (turn === this.turn) this.show(title, [failureNote(failure)], this.closeButton(texts.close));
    }
    this.onWritten();
  }

  showResult(title, report) {
    const outcome = element("p", {}, element("strong", {}, texts.undoProgress(report)));
    outcome.setAttribute("role", "status");
    const takeBack = button(texts.takeBack, () => this.plan(this.selection, String(report.revision_before)));
    takeBack.hidden = !report.written;
    this.show(title, [
      outcome, report.failure ? failureNote({ message: report.failure, advice: texts.repeatUndo }) : "",
      report.written ? paragraph(texts.revisionBefore(report.revision_before), "muted") : "", ...leftOut(report),
    ], this.closeButton(texts.close), takeBack);
  }
}

function stepList(items, count) {
  const more = count > items.length ? element("li", { className: "muted" }, texts.andMore(count - items.length)) : "";
  return element("ul", { className: "steps" }, ...items, more);
}

function leftOut({ left_out: steps, left_out_count: count }) {
  const items = steps.map((step) => element("li", { className: "row" }, keyLabel(step), kindBadge(step.action)));
  return count ? [element("h3", {}, texts.leftOut(count)), stepList(items, count)] : [];
}
