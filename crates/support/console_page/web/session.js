// `etcdctl console` replaces this file, with `{user, canWrite, title, endpoints}` as the value. On a member, users log in instead.

export const etcdctl = null;
