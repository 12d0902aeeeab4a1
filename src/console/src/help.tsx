import { useEffect } from 'preact/hooks';
import html from 'virtual:help';

/** Shows the troubleshooting guide, at the section with this anchor. */
export function Help({ anchor }: { anchor: string }) {
  useEffect(() => {
    const heading = document.getElementById(`help-${anchor}`) ?? document.querySelector<HTMLElement>('.help h1');
    heading?.focus({ preventScroll: true });
    heading?.scrollIntoView();
  }, [anchor]);
  return <main class="help" dangerouslySetInnerHTML={{ __html: html }} />;
}
