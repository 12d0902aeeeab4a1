/** The state that the console keeps in the URL's fragment: `#/PAGE/NAME?PARAMETERS`. */
import { useEffect, useState } from 'preact/hooks';

export interface Route {
  page: string;
  /** What the page shows, such as a table. */
  name: string;
  parameters: URLSearchParams;
}

/** Returns the present route. */
export function useRoute(): Route {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener('hashchange', update);
    update();
    return () => removeEventListener('hashchange', update);
  }, []);
  const [, page = '', name = '', query] = /^#?\/?([^/?]*)\/?([^?]*)\??(.*)$/.exec(hash) ?? [];
  return { page, name: decode(name), parameters: new URLSearchParams(query) };
}

/** Returns the URL of a route. */
export function routeUrl(page: string, name = '', parameters: string[][] = []): string {
  const query = new URLSearchParams(parameters).toString();
  return `#/${page}${name && `/${encodeURIComponent(name)}`}${query && `?${query}`}`;
}

/** Goes to the URL of a route, as a click on a link does. */
export function go(url: string): void {
  location.hash = url;
}

function decode(name: string): string {
  try {
    return decodeURIComponent(name);
  } catch {
    // Somebody has typed a name with a percent sign.
    return name;
  }
}
