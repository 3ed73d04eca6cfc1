/** For an agent with access control: a bearer token, a client certificate, or neither. */
export interface Credentials {
  token?: string;
  /** Read for each request, so that the token can be rotated. `token` takes precedence. */
  token_file?: string;
  /** `ca`, `cert` and `key` are PEM files for `https://` addresses, read for each new connection. */
  ca?: string;
  cert?: string;
  key?: string;
}

export function credentialsFromEnvironment(): Credentials {
  const names = ["token", "token_file", "ca", "cert", "key"];
  return Object.fromEntries(names.map((name) => [name, process.env[`PILOTFISH_ACCESS_${name.toUpperCase()}`]]));
}
