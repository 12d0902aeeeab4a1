/** Turns the mouse, the wheel and fingers into moves of the timeline. The page still scrolls vertically by touch. */
import type { Move } from './view';

/** Places go from 0 at the left edge of the element to 1 at its right. */
export interface Gestures {
  onMove: (move: Move) => void;
  onTap: (place: number, isTouch: boolean) => void;
  /** Gets `undefined` when the mouse leaves or drags. */
  onHover: (place?: number) => void;
}

/** A pointer that moves fewer pixels than this has tapped. */
const DRAG_PIXELS_MIN = 5;

/** Listens to an element, and returns a function that ends that. Taps on its buttons are left to these. */
export function listen(element: HTMLElement, { onMove, onTap, onHover }: Gestures): () => void {
  const controller = new AbortController();
  const on = <K extends keyof HTMLElementEventMap>(type: K, listener: (event: HTMLElementEventMap[K]) => void): void =>
    element.addEventListener(type, listener, { signal: controller.signal, passive: false });
  const placeOf = (x: number): number => (x - element.getBoundingClientRect().left) / element.clientWidth;
  const isOnButton = ({ target }: Event): boolean => !!(target as Element).closest('button');
  /** The last horizontal position of each pointer that is down. */
  const pointers = new Map<number, number>();
  let isDragging = false;
  let startY = 0;

  on('pointerdown', (event) => {
    if (event.button !== 0) return;
    isDragging = pointers.size > 0;
    startY = event.clientY;
    pointers.set(event.pointerId, event.clientX);
  });
  on('pointermove', ({ pointerId, clientX: x, clientY: y, pointerType, buttons }) => {
    // The button was released outside of the element.
    if (!buttons) pointers.delete(pointerId);
    const last = pointers.get(pointerId);
    if (last === undefined) return onHover(pointerType === 'touch' ? undefined : placeOf(x));
    if (!isDragging && Math.abs(x - last) < Math.max(DRAG_PIXELS_MIN, Math.abs(y - startY))) return;
    isDragging = true;
    element.setPointerCapture(pointerId);
    pointers.set(pointerId, x);
    onHover();
    const other = [...pointers].find(([id]) => id !== pointerId)?.[1];
    if (other === undefined) return onMove({ shift: (last - x) / element.clientWidth });
    const distance = (x: number): number => Math.max(Math.abs(x - other), 4 * DRAG_PIXELS_MIN);
    onMove({ factor: distance(last) / distance(x), anchor: placeOf(other) });
  });
  // Otherwise Chromium ends a swipe with an invisible fling, and the next tap only stops that.
  on('touchmove', (event) => isDragging && event.cancelable && event.preventDefault());
  on('pointerup', (event) => {
    if (pointers.delete(event.pointerId) && !isDragging && !isOnButton(event)) onTap(placeOf(event.clientX), event.pointerType === 'touch');
  });
  on('pointercancel', ({ pointerId }) => pointers.delete(pointerId));
  on('pointerleave', () => onHover());
  on('dblclick', ({ clientX }) => onMove({ factor: 1 / 4, anchor: placeOf(clientX) }));
  on('wheel', (event) => {
    event.preventDefault();
    const { deltaX, deltaY, deltaMode, ctrlKey, clientX } = event;
    // A pinch on a touchpad arrives as small steps of the wheel with Ctrl.
    const pixels = (deltaMode ? 30 : 1) * (ctrlKey ? 4 : 1);
    if (Math.abs(deltaX) > Math.abs(deltaY)) onMove({ shift: (deltaX * pixels) / element.clientWidth });
    else onMove({ factor: 2 ** ((deltaY * pixels) / 200), anchor: placeOf(clientX) });
  });
  return () => controller.abort();
}
