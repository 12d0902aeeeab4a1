import { useCallback, useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';

/**
 * Returns a function that calls the latest `callback`, so that an effect can use props and state without running again
 * when they change. Linters know it by this name. Preact's layer for React has it too, but changes how events are handled.
 */
export function useEffectEvent<A extends unknown[], R>(callback: (...args: A) => R): (...args: A) => R {
  const latestRef = useRef(callback);
  useLayoutEffect(() => {
    latestRef.current = callback;
  });
  return useCallback((...args: A) => latestRef.current(...args), []);
}

/** What was loaded last, and why the last attempt failed if it did. */
export interface Polled<T> {
  value?: T;
  error?: string;
}

/** Calls `load` at once and then every `seconds`, while the page is visible. A change of `key` restarts it. */
export function usePolled<T>(load: () => Promise<T>, seconds: number, key = ''): Polled<T> {
  const [polled, setPolled] = useState<Polled<T>>({});
  const loadNow = useEffectEvent(load);
  useEffect(() => {
    let isCancelled = false;
    let timer: ReturnType<typeof setTimeout>;
    const next = async () => {
      if (!document.hidden) {
        const update = await loadNow().then(
          (value) => ({ value, error: undefined }),
          (error: Error) => ({ error: error.message }),
        );
        if (isCancelled) return;
        setPolled((before) => ({ ...before, ...update }));
      }
      timer = setTimeout(next, seconds * 1000);
    };
    next();
    return () => {
      isCancelled = true;
      clearTimeout(timer);
    };
  }, [key, seconds]);
  return polled;
}

/**
 * A state that the browser keeps until the next visit, or in `sessionStorage` only until the tab is closed. If the storage
 * changes, the state moves there, and nothing stays in the other one.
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

/** Returns the URL's fragment, without its leading slash. */
export function usePath(): string {
  const read = () => decodeURIComponent(location.hash.replace(/^#\/?/, ''));
  const [path, setPath] = useState(read);
  useEffect(() => {
    const update = () => setPath(read());
    addEventListener('hashchange', update);
    return () => removeEventListener('hashchange', update);
  }, []);
  return path;
}
