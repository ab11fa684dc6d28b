// `etcdctl console` replaces this file, with `{user, canWrite}` as the value. On a member, users log in instead.

export const etcdctl = null;
