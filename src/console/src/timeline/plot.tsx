import type { JSX } from 'preact';
import { useContext, useEffect, useLayoutEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import type { Span } from '../backup/backups';
import { AXIS_FONT, colourOf, Theme } from '../chart';
import { clock, day } from '../format';
import { useEffectEvent } from '../hooks';
import type { Bar } from './bars';
import { DAY, MINUTE, SECOND } from './view';

/** The height of the deletions below the axis, as a part of the height of the writes above it. */
const DEPTH = 0.62;
const HEIGHT = 190;

interface Props {
  bars: Bar[];
  view: Span;
  width: number;
}

/**
 * Draws written rows upwards, and deleted rows downwards. Both scales are square roots, so that the usual traffic stays
 * visible beside a large write.
 */
export function Plot({ bars, view, width }: Props): JSX.Element {
  const boxRef = useRef<HTMLDivElement>(null);
  const plotRef = useRef<uPlot>(undefined);
  const theme = useContext(Theme);
  const writtenMax = roundUp(Math.max(...bars.map(({ written }) => written)));
  // A few deletions among many writes must look small.
  const deletedMax = roundUp(Math.max(writtenMax / 4, ...bars.map(({ deleted }) => deleted)));
  const update = useEffectEvent(() => {
    const height = (rows: number, max: number): number | null => (rows > 0 ? Math.max(0.02, Math.sqrt(rows / max)) : null);
    const written = bars.map((bar) => height(bar.written, writtenMax));
    const deleted = bars.map((bar) => height(bar.deleted, deletedMax)).map((depth) => depth && -depth * DEPTH);
    plotRef.current?.batch((plot: uPlot) => {
      plot.setSize({ width, height: HEIGHT });
      plot.setData([bars.map(({ from, to }) => (from + to) / 2), written, deleted], false);
      plot.setScale('x', { min: Math.round(view.from), max: Math.round(view.to) });
    });
  });
  useEffect(() => {
    const plot = new uPlot(options(boxRef.current!), [[], [], []], boxRef.current!);
    plotRef.current = plot;
    update();
    return () => plot.destroy();
  }, [theme]);
  useLayoutEffect(() => update(), [bars, view.from, view.to, width]);
  const label = (rows: number): string => rows.toLocaleString('en', { notation: 'compact' });
  return (
    <div class="plot" aria-hidden="true">
      <div ref={boxRef} />
      <div class="scale" style={{ gridTemplateRows: `1fr ${DEPTH}fr 0` }}>
        <span>{label(writtenMax)}</span>
        <span>0</span>
        <span>{label(deletedMax)}</span>
      </div>
    </div>
  );
}

function options(box: HTMLElement): uPlot.Options {
  const colour = (name: string): string => colourOf(box, name);
  const series = (name: string): uPlot.Series => ({
    fill: colour(name),
    width: 0,
    points: { show: false },
    paths: uPlot.paths.bars!({ size: [0.74, 40, 2], radius: 0.25 }),
  });
  const grid = { stroke: colour('--line'), width: 1 };
  return {
    width: 0,
    height: HEIGHT,
    ms: 1,
    padding: [4, 0, 0, 0],
    legend: { show: false },
    cursor: { show: false },
    scales: { y: { range: [-DEPTH, 1] } },
    axes: [
      { stroke: colour('--dim'), font: AXIS_FONT, size: 26, gap: 8, space: 84, ticks: { show: false }, grid: { ...grid, dash: [2, 4] }, values: labels },
      { size: 0, ticks: { show: false }, grid, splits: () => [-DEPTH, 0, 1], values: () => [] },
    ],
    series: [{}, series('--written'), series('--deleted')],
  };
}

function labels(plot: uPlot, times: number[], _axis: number, _space: number, step: number): string[] {
  return times.map(Math.round).map((time) => {
    const x = plot.valToPos(time, 'x');
    // The edge of the canvas would cut this label.
    if (x < 28 || x > plot.width - 28) return '';
    if (step >= 28 * DAY) return new Date(time).toLocaleDateString('en', { month: 'short', year: 'numeric' });
    if (step >= DAY || clock(time, 'millisecond') === '00:00:00.000') return day(time);
    return clock(time, step >= MINUTE ? 'minute' : step >= SECOND ? 'second' : 'millisecond');
  });
}

/** Returns the next number of the series 10, 20, 50, 100 and so on. */
function roundUp(rows: number): number {
  const power = 10 ** Math.floor(Math.log10(Math.max(rows, 10)));
  return [1, 2, 5, 10].map((digit) => digit * power).find((round) => round >= rows)!;
}
