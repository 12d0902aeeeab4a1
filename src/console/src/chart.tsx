import { createContext } from 'preact';
import { useContext, useEffect, useRef } from 'preact/hooks';
import uPlot from 'uplot';
import 'uplot/dist/uPlot.min.css';
import { useEffectEvent } from './hooks';

/** Whether the page is `light` or `dark`. Charts are redrawn when the theme changes. */
export const Theme = createContext('light');

export const AXIS_FONT = '11px Inter, system-ui, sans-serif';

/** Resolves a colour variable of the style sheet for a canvas, which knows neither variables nor `light-dark()`. */
export function colourOf(element: HTMLElement, variable: string): string {
  element.style.color = `var(${variable})`;
  return getComputedStyle(element).color;
}

interface Props {
  title: string;
  /** Seconds since 1970. */
  times: number[];
  /** One line for each name, with a value for each time. */
  lines: Record<string, (number | null)[]>;
  format: (value: number) => string;
}

/** Formats the labels of the time axis, with seconds if they are less than a minute apart. */
function timeLabels(times: number[]): string[] {
  const second = times.length > 1 && times[1]! - times[0]! < 60 ? '2-digit' : undefined;
  const format = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second });
  return times.map((time) => format.format(time * 1000));
}

/** Draws values over time. */
export function Chart({ title, times, lines, format }: Props) {
  const box = useRef<HTMLDivElement>(null);
  const theme = useContext(Theme);
  const last = (values: (number | null)[]) => values.findLast((value) => value !== null);
  const shown = Object.entries(lines).map(([name, values]) => {
    const value = last(values);
    return `${name} ${value === undefined || value === null ? '–' : format(value)}`;
  });
  const draw = useEffectEvent(() => {
    const container = box.current!;
    const axis = { stroke: colourOf(container, '--dim'), font: AXIS_FONT, grid: { stroke: colourOf(container, '--line'), width: 1 }, ticks: { show: false } };
    const series = Object.keys(lines).map((label, at) => ({
      label,
      stroke: colourOf(container, at ? '--value' : '--accent'),
      width: 2,
      points: { show: times.length < 3 },
    }));
    const plot = new uPlot(
      {
        width: container.clientWidth,
        height: 150,
        legend: { show: false },
        cursor: { show: false },
        scales: {
          x: { range: () => [times[0]!, Math.max(times.at(-1)!, times[0]! + 60)] },
          y: { range: (_, _min, max) => [0, max * 1.1 || 1] },
        },
        axes: [{ ...axis, space: 70, size: 30, values: (_, values) => timeLabels(values) }, { ...axis, size: 60, values: (_, values) => values.map(format) }],
        series: [{}, ...series],
      },
      [times, ...Object.values(lines)],
      container,
    );
    const observer = new ResizeObserver(() => plot.setSize({ width: container.clientWidth, height: 150 }));
    observer.observe(container);
    return () => {
      observer.disconnect();
      plot.destroy();
    };
  });
  useEffect(() => draw(), [times, theme]);
  return (
    <figure>
      <figcaption>
        {title}
        <small>
          {shown.map((text, at) => (
            <span key={at}>{text}</span>
          ))}
        </small>
      </figcaption>
      <div ref={box} aria-hidden="true" />
    </figure>
  );
}
