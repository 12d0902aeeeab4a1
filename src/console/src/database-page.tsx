import type { ComponentChildren } from 'preact';
import { forgetMeasurements } from './measure';
import { Banner, PointPicker, type RecoveryPoint } from './recovery-point';
import { PageHeader } from './ui';

interface Props {
  title: string;
  point?: RecoveryPoint;
  /** The node's progress in restoring the recovery point. */
  progress: string;
  mayTimeTravel: boolean;
  onPoint: (point?: RecoveryPoint) => void;
  onRefresh: () => void;
  children: ComponentChildren;
}

/** The frame of a page that shows the database, now or at a recovery point. */
export function DatabasePage({ title, point, progress, mayTimeTravel, onPoint, onRefresh, children }: Props) {
  const refresh = () => {
    forgetMeasurements();
    onRefresh();
  };
  return (
    <main class={point && 'time-travel'}>
      <PageHeader title={title}>
        {mayTimeTravel && <PointPicker point={point} onPick={onPoint} />}
        <button type="button" onClick={refresh}>
          Refresh
        </button>
      </PageHeader>
      {point && <Banner point={point} progress={progress} onEnd={() => onPoint()} />}
      {children}
    </main>
  );
}
