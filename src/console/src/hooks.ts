import { useCallback, useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Source } from './api';

/**
 * Returns a function that calls the latest `callback`, so that an effect can use props and state without running again
 * when they change. The hook has the name of React's hook, because linters recognize that name. Preact's React
 * compatibility layer provides the hook too, but importing that layer changes how events are handled.
 */
export function useEffectEvent<A extends unknown[], R>(callback: (...args: A) => R): (...args: A) => R {
  const latestRef = useRef(callback);
  useLayoutEffect(() => {
    latestRef.current = callback;
  });
  return useCallback((...args: A) => latestRef.current(...args), []);
}

/** The last value that was loaded, and the error if the last attempt failed. */
export interface Polled<T> {
  value?: T;
  error?: string;
}

/**
 * Calls `load` at once and then every `seconds`, while the page is visible. A change of `key` restarts it. So does a
 * change of `round`, which keeps the last value meanwhile.
 */
export function usePolled<T>(load: () => Promise<T>, seconds: number | ((value?: T) => number), key = '', round = ''): Polled<T> {
  const [polled, setPolled] = useState<Polled<T> & { key?: string }>({});
  const loadNow = useEffectEvent(load);
  useEffect(() => {
    let isCancelled = false;
    let timer: ReturnType<typeof setTimeout>;
    const next = async () => {
      if (document.hidden) return document.addEventListener('visibilitychange', next, { once: true });
      const update: Polled<T> = await loadNow().then(
        (value) => ({ value, error: undefined }),
        (error: Error) => ({ error: error.message }),
      );
      if (isCancelled) return;
      setPolled((before) => ({ ...(before.key === key && before), ...update, key }));
      timer = setTimeout(next, (typeof seconds === 'number' ? seconds : seconds(update.value)) * 1000);
    };
    next();
    return () => {
      isCancelled = true;
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', next);
    };
  }, [key, seconds, round]);
  return polled.key === key ? polled : {};
}

/** The outcome of a load. `value` and `error` are both missing while it runs. */
export interface Loaded<T> extends Polled<T> {
  /** The newest value, even if it is for earlier inputs. */
  latest?: T;
  /** The node's progress in restoring a recovery point. */
  progress: string;
}

/**
 * Calls `load` as soon as it is defined, and again whenever the JSON of `inputs` changes. A new call cancels the
 * previous call, and discards its result.
 */
export function useLoaded<T>(load: ((request: Source) => Promise<T>) | undefined, inputs: unknown[]): Loaded<T> {
  const key = load && JSON.stringify(inputs);
  const [state, setState] = useState<Loaded<T> & { key?: string }>({ progress: '' });
  const begin = useEffectEvent((signal: AbortSignal) => {
    const update = (changes: Partial<Loaded<T>>) =>
      signal.aborted || setState(({ latest }) => ({ latest, progress: '', key, ...changes }));
    load?.({ signal, onProgress: (progress) => update({ progress }) }).then(
      (value) => update({ value, latest: value }),
      ({ message }: Error) => update({ error: message }),
    );
  });
  useEffect(() => {
    const controller = new AbortController();
    begin(controller.signal);
    return () => controller.abort();
  }, [key]);
  return state.key === key ? state : { latest: state.latest, progress: '' };
}

/**
 * A state that is saved in the browser: in `localStorage` it lasts until the next visit, and in `sessionStorage` only
 * until the tab is closed. If `storage` changes, the state is moved to the new storage and removed from the old one.
 */
export function useStored<T>(name: string, first: T, storage = localStorage): [T, (value: T) => void] {
  const key = `rqlite.${name}`;
  const [value, setValue] = useState<T>(() => {
    const stored = storage.getItem(key);
    return stored === null ? first : JSON.parse(stored);
  });
  const move = useEffectEvent(() => {
    const other = storage === localStorage ? sessionStorage : localStorage;
    if (other.getItem(key) === null) return;
    other.removeItem(key);
    storage.setItem(key, JSON.stringify(value));
  });
  useEffect(() => move(), [storage]);
  const store = (value: T) => {
    storage.setItem(key, JSON.stringify(value));
    setValue(value);
  };
  return [value, store];
}

/** A request that the user starts. All fields are missing before the first one. */
export interface Task<T> extends Polled<T> {
  isRunning?: boolean;
}

/** Returns the state of the latest request, and a function that starts one. */
export function useTask<T>(): [Task<T>, (work: () => Promise<T>) => Promise<void>] {
  const [task, setTask] = useState<Task<T>>({});
  const start = async (work: () => Promise<T>): Promise<void> => {
    setTask({ isRunning: true });
    setTask(await work().then((value) => ({ value }), ({ message }: Error) => ({ error: message })));
  };
  return [task, start];
}
