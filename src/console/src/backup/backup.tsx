import type { JSX } from 'preact';
import type { ClusterState } from '../members';
import type { Permissions } from '../permissions';
import type { RecoveryPoint } from '../recovery-point';
import type { Route } from '../route';
import { type Moment, momentOf, momentUrl } from '../timeline/moment';
import { MomentPanel } from '../timeline/moment-panel';
import { Timeline } from '../timeline/timeline';
import { Card } from '../ui';
import type { Write } from '../writes';
import { BackUpNow } from './back-up-now';
import { Conflict } from './conflict';
import { Download } from './download';
import { type DroppedFile, LoadFile } from './load-file';
import { NamedPoints } from './named-points';
import { PromoteStandby } from './promote-standby';
import { SafetyCard } from './safety-card';
import { Stored } from './stored';
import { useSafety } from './use-safety';

interface Props {
  route: Route;
  cluster?: ClusterState;
  permissions: Permissions;
  file: DroppedFile;
  onQuery: (point: RecoveryPoint) => void;
  /** Receives the write whose undo the user opens. */
  onUndo: (write: Write) => void;
}

/** Shows whether the data is safe and what can be restored, and makes and restores backups. */
export function Backup({ route, cluster, permissions, file, onQuery, onUndo }: Props): JSX.Element {
  const known = useSafety(cluster);
  const { safety, standby, leader, refresh } = known;
  const { may } = permissions;
  // Until the node's role is known, a standby would look like a cluster without backups.
  const backups = cluster && !standby ? known.backups : undefined;
  const store = backups?.store;
  const moment = momentOf(route.parameters);
  const choose = (moment?: Moment): void => {
    if (moment && backups && moment.time > Date.parse(backups.now)) refresh();
    // Back leaves the page, instead of visiting each moment that was chosen.
    location.replace(momentUrl(moment));
  };
  return (
    <main class="stack">
      <h1 class="unseen">Backup</h1>
      <SafetyCard known={known}>{store && may('backUp') && <BackUpNow leader={leader} onDone={refresh} />}</SafetyCard>
      <PromoteStandby isStandby={!!standby} permissions={permissions} onDone={refresh} />
      <Conflict isOpen={!!safety?.needsPromotion} permissions={permissions} onDone={refresh} />
      {backups && (
        <Timeline backups={backups} moment={moment} onChoose={choose} onRefresh={refresh}>
          {moment && (
            <MomentPanel
              backups={backups}
              moment={moment}
              permissions={permissions}
              onChoose={choose}
              onQuery={onQuery}
              onUndo={onUndo}
              onNamed={refresh}
            />
          )}
        </Timeline>
      )}
      {cluster && (known.backups || known.error) && (
        <div class="cards">
          {store && !store.error && <Stored store={store} refreshes={known.refreshes} mayCompare={may('restore')} />}
          {store?.has_archive && !store.error && store.points && <NamedPoints points={store.points} permissions={permissions} onChange={refresh} />}
          {may('backUp') && <Download />}
          {!standby && (may('load') || may('restore')) && (
            <Card title="Restore from a file" lead="An SQLite file replaces the database, and SQL text runs in it. Either may be compressed.">
              <LoadFile
                {...file}
                isSingleNode={cluster?.members.length === 1}
                mayCompare={may('restore')}
                mayLoad={may('load')}
                action={may('restore') ? 'Restore without comparing' : 'Restore'}
              />
            </Card>
          )}
        </div>
      )}
    </main>
  );
}
