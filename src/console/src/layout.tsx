import { Activity, FileUp, History, type LucideIcon, Moon, Network, Rocket, ShieldCheck, SquareTerminal, Sun, Table2, Workflow } from 'lucide-preact';
import type { JSX } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import { Badge } from './cluster';
import { type Member, readiness, role } from './members';

/** The pages by their paths. A page with a `group` begins that part of the navigation. */
export const PAGES: Record<string, { title: string; icon: LucideIcon; group?: string }> = {
  '': { title: 'Cluster', icon: Network },
  backup: { title: 'Backup', icon: ShieldCheck },
  past: { title: 'Recent writes', icon: History },
  browse: { title: 'Browse', icon: Table2, group: 'Data' },
  query: { title: 'Query', icon: SquareTerminal },
  schema: { title: 'Schema', icon: Workflow },
  import: { title: 'Import', icon: FileUp },
  status: { title: 'Status', icon: Activity, group: 'More' },
  start: { title: 'Get started', icon: Rocket },
};

interface Props {
  /** The title of the open page. */
  current: string;
  /** The node that serves this page. */
  self?: Member;
  isStandby: boolean;
  theme: string;
  onTheme: (theme: string) => void;
}

/** The navigation: beside the page, or above it on a narrow screen. */
export function Sidebar({ current, self, isStandby, theme, onTheme }: Props): JSX.Element {
  const navRef = useRef<HTMLElement>(null);
  useEffect(() => {
    const link = navRef.current?.querySelector<HTMLElement>('[aria-current]');
    if (link) navRef.current?.scrollTo({ left: link.offsetLeft - (innerWidth - link.offsetWidth) / 2 });
  }, [current]);
  const isDark = theme === 'dark';
  return (
    <header class="sidebar">
      <a class="logo" href="#/">
        <img src="./favicon.svg" alt="" /> rqlite
      </a>
      <nav aria-label="Pages" ref={navRef}>
        {Object.entries(PAGES).map(([path, { title, icon: Icon, group }]) => [
          group && <small key={group}>{group}</small>,
          <a key={path} href={`#/${path}`} aria-current={title === current ? 'page' : undefined}>
            <Icon />
            {title}
          </a>,
        ])}
      </nav>
      <div class="self">
        {isStandby && (
          <span>
            <Badge text="Standby" />
          </span>
        )}
        {self && (
          <span>
            <b title={self.id}>{self.id}</b> <Badge text={role(self)} />{' '}
            {'ready' in self.health && !self.health.ready && <Badge text={readiness(self.health)} />}
          </span>
        )}
        <button type="button" class="icon" aria-label={isDark ? 'Light colours' : 'Dark colours'} onClick={() => onTheme(isDark ? 'light' : 'dark')}>
          {isDark ? <Sun /> : <Moon />}
        </button>
      </div>
    </header>
  );
}
