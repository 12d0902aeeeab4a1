/** The building blocks that give all pages the same look. */
import { Check, CircleAlert, CircleCheck, Copy, Info, type LucideIcon, TriangleAlert } from 'lucide-preact';
import type { ComponentChildren, JSX } from 'preact';
import { useId, useRef, useState } from 'preact/hooks';
import { bytes } from './format';

export type Tone = 'good' | 'warning' | 'bad' | 'neutral';

interface Titled {
  title: ComponentChildren;
  /** A sentence below the title. */
  lead?: ComponentChildren;
  children?: ComponentChildren;
}

/** The title of a page. `children` are the controls beside it. */
export function PageHeader({ title, lead, children }: Titled): JSX.Element {
  return (
    <div class="page-header">
      <div>
        <h1>{title}</h1>
        {lead && <p>{lead}</p>}
      </div>
      {children && <div class="bar">{children}</div>}
    </div>
  );
}

/** A section of a page. `controls` appear beside its title. */
export function Card({ title, lead, controls, children }: Titled & { controls?: ComponentChildren }): JSX.Element {
  const id = useId();
  return (
    <section class="card" aria-labelledby={id}>
      <header>
        <div>
          <h2 id={id}>{title}</h2>
          {lead && <p>{lead}</p>}
        </div>
        {controls && <div class="bar">{controls}</div>}
      </header>
      {children}
    </section>
  );
}

const TONE_ICONS: Record<Tone, LucideIcon> = { good: CircleCheck, warning: TriangleAlert, bad: CircleAlert, neutral: Info };

/** A message that stands out. A screen reader announces a `bad` one at once, unless it `isQuiet`. */
export function Notice({ tone, isQuiet, children }: { tone: Tone; isQuiet?: boolean; children: ComponentChildren }): JSX.Element {
  const Icon = TONE_ICONS[tone];
  return (
    <div class={`notice is-${tone}`} role={tone === 'bad' && !isQuiet ? 'alert' : undefined}>
      <Icon />
      <div>{children}</div>
    </div>
  );
}

/** Holds the place of content that is on its way. */
export function Loading({ children }: { children: string }): JSX.Element {
  return (
    <div class="loading" role="status">
      <span>{children}</span>
      <i />
      <i />
      <i />
    </div>
  );
}

/** Says why there is nothing to show, and what to do about it. */
export function Empty({ icon: Icon, children }: { icon: LucideIcon; children: ComponentChildren }): JSX.Element {
  return (
    <div class="empty">
      <Icon />
      <p>{children}</p>
    </div>
  );
}

/** Code with a button that copies it. */
export function Snippet({ children: code }: { children: string }): JSX.Element {
  const [copied, setCopied] = useState('');
  const codeRef = useRef<HTMLPreElement>(null);
  const copy = async (): Promise<void> => {
    try {
      await navigator.clipboard.writeText(code);
      setCopied(code);
    } catch {
      // A page without TLS has no clipboard, except on localhost. The user can copy the selection.
      getSelection()?.selectAllChildren(codeRef.current!);
    }
  };
  return (
    <div class="snippet">
      <pre ref={codeRef} tabIndex={0}>
        {code}
      </pre>
      <button type="button" class="icon" aria-label={copied === code ? 'Copied' : 'Copy'} onClick={copy}>
        {copied === code ? <Check /> : <Copy />}
      </button>
    </div>
  );
}

interface FileProps {
  file?: File;
  isDisabled?: boolean;
  onChoose: (file?: File) => void;
}

/** Lets the user choose a file. `App` receives the files that are dropped. */
export function FileField({ file, isDisabled, onChoose }: FileProps): JSX.Element {
  return (
    <label class="drop">
      <input type="file" disabled={isDisabled} onChange={(event) => onChoose(event.currentTarget.files?.[0])} />
      {file ? `${file.name}, ${bytes(file.size)}` : 'Choose a file, or drop it here'}
    </label>
  );
}
