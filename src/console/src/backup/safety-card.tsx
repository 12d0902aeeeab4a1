import { type LucideIcon, RadioTower, Shield, ShieldAlert, ShieldCheck, ShieldX } from 'lucide-preact';
import type { ComponentChildren, JSX } from 'preact';
import type { Standby } from '../api';
import { dayAndClock, duration, lengthOfTime, sentence } from '../format';
import { routeUrl } from '../route';
import { Loading, Snippet, type Tone } from '../ui';
import type { Fact, Safety } from './safety';
import type { Known } from './use-safety';

const ICONS: Record<Tone, LucideIcon> = { good: ShieldCheck, warning: ShieldAlert, bad: ShieldX, neutral: Shield };

type Verdict = Omit<Safety, 'needsPromotion'>;

/** Answers "is my data safe?". `children` are the controls beside the answer. */
export function SafetyCard({ known, children }: { known: Known; children?: ComponentChildren }): JSX.Element {
  const { backups, error, standby, leader } = known;
  const verdict = standby ? ofStandby(standby) : error ? unknown(error) : known.safety;
  if (!verdict) {
    return (
      <section class="card safety" aria-label="Safety of the data">
        <Loading>Looking at the backups …</Loading>
      </section>
    );
  }
  const { tone, headline, facts, reasons } = verdict;
  const Icon = standby ? RadioTower : ICONS[tone];
  const location = standby?.store ?? backups?.store?.location;
  return (
    <section class={`card safety is-${tone}`} aria-label="Safety of the data">
      <header>
        <span class="emblem">
          <Icon />
        </span>
        <div>
          <h2 aria-live="polite">{headline}</h2>
          {location && (
            <p>
              {standby ? 'It reads the backups in' : 'The backups go to'} <code>{location.replace(/^dir:(.*), file:/, '$1/')}</code>
              {!standby && location.startsWith('dir:') && ', which must outlive the nodes'}.
            </p>
          )}
        </div>
        {children && <div class="bar">{children}</div>}
      </header>
      {reasons.map(({ text, help }) => (
        <p key={text} class="reason">
          {sentence(text)} {help && <a href={routeUrl('help', help)}>What to do</a>}
        </p>
      ))}
      <Facts facts={facts} />
      {known.safety && !standby && !backups?.store && !leader?.status?.auto_backups && <TurnOn />}
    </section>
  );
}

/** Shows the flag that turns automatic backups on. */
export function TurnOn(): JSX.Element {
  return (
    <div class="turn-on">
      <p>To turn backups on, restart each node with this flag:</p>
      <Snippet>-backup s3://BUCKET/PATH</Snippet>
      <small>
        It also takes <code>gs://</code>, <code>az://</code> or a directory. You can then go back to any time in the last seven days.
      </small>
    </div>
  );
}

function Facts({ facts }: { facts: Fact[] }): JSX.Element {
  return (
    <div class="facts" hidden={!facts.length}>
      {facts.map(([before, value, after]) => (
        <p key={before}>
          {before} <b>{value}</b> {after}
        </p>
      ))}
    </div>
  );
}

function unknown(error: string): Verdict {
  return { tone: 'warning', headline: 'The state of the backups is unknown.', facts: [], reasons: [{ text: error }] };
}

const PRODUCTION: Record<Standby['production'], Fact> = {
  writing: ['Production was', 'writing', 'at its last ownership heartbeat. A failure shows only after 75 seconds.'],
  idle: ['Production was', 'idle', 'at its last ownership heartbeat. A failure shows only after 75 seconds.'],
  stopped: ['Production has', 'stopped', 'with a shutdown.'],
  silent: ['Production is', 'silent', "so it is dead, or can't reach the store."],
  unknown: ['Production is', 'in an unknown state', "because this standby can't read the store."],
};

function ofStandby({ current_at: currentAt, lag_seconds: lag, delay, production, download, last_error: error }: Standby): Verdict {
  const facts: Fact[] = [
    lag === null
      ? ['This standby has', 'no data yet', 'from production.']
      : ['This standby is at most', `${lengthOfTime(lag, Math.ceil)} behind`, `and has every write from before ${dayAndClock(Date.parse(currentAt))}.`],
    PRODUCTION[production],
  ];
  if (delay !== '0s') facts.push(['Each write is applied after', duration(delay), 'because of -follow-delay.']);
  const reasons = [...(error ? [{ text: error, help: 'a-standby-doesnt-follow' }] : []), ...(download ? [{ text: download }] : [])];
  if (error) return { tone: 'bad', headline: "This standby doesn't follow production.", facts, reasons };
  if (production === 'writing' || production === 'idle') return { tone: 'good', headline: 'This standby follows production.', facts, reasons };
  return { tone: 'warning', headline: 'This standby hears nothing from production.', facts, reasons };
}
