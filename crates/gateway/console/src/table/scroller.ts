// Scrolls through content that is taller than a browser allows an element to be.
//
// The element is then shorter than the content, and `shift` is the difference between the two positions. Dragging the
// scroll bar moves in proportion. The wheel and a finger move pixel by pixel, and the bar is corrected when they rest.

const HEIGHT_MAX = 4_000_000;
/** Within this distance of either end, the element and the content move alike. */
const EDGE = 30_000;
/** A larger step comes from the scroll bar. */
const STEP_MAX = 2500;
const REST_MS = 200;

export class Scroller {
  shift = 0;
  readonly #view: HTMLElement;
  readonly #body: HTMLElement;
  #excess = 0;
  #last = 0;
  #resting = 0;

  constructor(view: HTMLElement, body: HTMLElement, moved: () => void, rested: () => void) {
    this.#view = view;
    this.#body = body;
    view.addEventListener("scroll", () => {
      const now = view.scrollTop;
      const isJump = Math.abs(now - this.#last) > STEP_MAX || now <= 0 || now >= this.#range - 1;
      if (isJump) this.shift = this.#shiftAt(now, this.#range);
      this.#last = now;
      moved();
      clearTimeout(this.#resting);
      this.#resting = setTimeout(() => {
        if (view.clientHeight === 0) return;
        this.scrollTo(this.top);
        moved();
        rested();
      }, REST_MS);
    });
  }

  /** This many pixels of the content are above the view. */
  get top(): number {
    return this.#view.scrollTop + this.shift;
  }

  get #range(): number {
    return this.#view.scrollHeight - this.#view.clientHeight;
  }

  setHeight(height: number): void {
    const { top } = this;
    const excess = Math.max(height - HEIGHT_MAX, 0);
    this.#body.style.height = `${height - excess}px`;
    if (excess === this.#excess) return;
    this.#excess = excess;
    this.scrollTo(top);
  }

  scrollTo(top: number): void {
    this.shift = this.#shiftAt(top, this.#range + this.#excess);
    if (this.#view.scrollTop !== top - this.shift) this.#view.scrollTop = top - this.shift;
    this.#last = this.#view.scrollTop;
  }

  #shiftAt(position: number, range: number): number {
    if (this.#excess === 0) return 0;
    return Math.round(this.#excess * Math.min(Math.max((position - EDGE) / (range - 2 * EDGE), 0), 1));
  }
}
