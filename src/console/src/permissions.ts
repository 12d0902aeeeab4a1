/** What the user may do. The console offers nothing else, because after a 401 the browser would ask for a password. */
import { get } from './api';
import { usePolled } from './hooks';

export type Permission = 'query' | 'execute' | 'history' | 'backup' | 'restore' | 'load';

/** The permissions that each action needs. */
const NEEDS = {
  query: ['query'],
  write: ['query', 'execute'],
  timeTravel: ['query', 'history'],
  restore: ['query', 'history', 'restore'],
  backUp: ['backup'],
  downloadPast: ['backup', 'history'],
  /** Promotes a cluster, or removes the name of a recovery point. */
  manageStore: ['backup', 'restore'],
  load: ['load'],
} satisfies Record<string, Permission[]>;

export type Action = keyof typeof NEEDS;

export interface Permissions {
  /** Returns false until the permissions are known. */
  may: (action: Action) => boolean;
  /** Names what the user lacks for an action, such as `the permission restore`. It is empty if nothing is known to lack. */
  lacks: (action: Action) => string;
}

export function usePermissions(): Permissions {
  const { value, error } = usePolled(() => get<Record<string, Permission[]>>('console/lacks'), 60);
  const lacking = Object.values(value ?? {}).flat();
  const missing = (action: Action): Permission[] => NEEDS[action].filter((permission) => lacking.includes(permission));
  return {
    may: (action) => !!(value ?? error) && !missing(action).length,
    lacks: (action) => {
      const names = missing(action);
      return names.length ? `the permission${names.length > 1 ? 's' : ''} ${new Intl.ListFormat('en').format(names)}` : '';
    },
  };
}
