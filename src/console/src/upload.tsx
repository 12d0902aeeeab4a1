import { Notice } from './ui';

/** The progress of an upload. `sent` goes from 0 to 1. */
export type Progress = { sent: number } | { done: string; answer?: string } | { error: string };

export function ProgressView({ progress }: { progress?: Progress }) {
  const isRunning = !!progress && 'sent' in progress;
  return (
    <div role="status">
      {isRunning && <progress value={progress.sent < 1 ? progress.sent : undefined} aria-label="Upload" />}
      {isRunning && (progress.sent < 1 ? ` ${Math.floor(progress.sent * 100)} % sent` : ' Checking the file …')}
      {progress && 'done' in progress && <Notice tone="good">{progress.done}</Notice>}
      {progress && 'done' in progress && warnings(progress.answer).map((warning) => <Notice key={warning} tone="warning">{warning}</Notice>)}
      {progress && 'error' in progress && <Notice tone="bad">{progress.error}</Notice>}
    </div>
  );
}

/** Uploads a file. It uses XMLHttpRequest, because `fetch` reports no upload progress. */
export function upload(path: string, type: string, file: Blob, onSent: (part: number) => void): Promise<Progress> {
  return new Promise((resolve) => {
    const request = new XMLHttpRequest();
    request.open('POST', path);
    request.setRequestHeader('Content-Type', type);
    request.upload.onprogress = ({ loaded, total }) => onSent(loaded / total);
    request.upload.onload = () => onSent(1);
    request.onerror = () => resolve({ error: 'The connection to this node was lost. The upload may have been applied: check the data before you retry.' });
    request.onload = () => {
      const { status, responseText } = request;
      const error = status === 200 ? failure(responseText) : responseText.trim() || `The node answered ${status}.`;
      const lines = request.getResponseHeader('X-RQLITE-ERROR-LINES');
      const place = lines ? `${lines.includes('-') ? 'Lines' : 'Line'} ${lines}: ` : '';
      resolve(error ? { error: place + error } : { done: 'Done. The cluster has the data of this file.', answer: responseText });
    };
    request.send(file);
  });
}

/** Returns the first error in an answer to SQL text, which has status 200 in any case. */
function failure(answer: string): string | undefined {
  if (!answer.startsWith('{')) return undefined;
  const { error, results = [] } = JSON.parse(answer) as { error?: string; results?: { error?: string }[] };
  return error ?? results.find((result) => result.error)?.error;
}

/** Returns the warnings of a load: what was rebuilt in a file of another SQLite version, and violated constraints. */
function warnings(answer = ''): string[] {
  return answer.startsWith('{') ? ((JSON.parse(answer) as { warnings?: string[] }).warnings ?? []) : [];
}
