// A real OpenID Connect provider. `run` makes its certificate, and configures the API server to trust it.
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

export const ISSUER = process.env.OIDC_ISSUER ?? "";
export const CLIENT = { client_id: "dashboard", client_secret: "a secret: with & and +" };
const ID_TOKEN_SECONDS = 8;
/** The provider's own development page loads a font from another site. */
const LOGIN_PAGE = `<link rel=icon href="data:,"><a href="?allow">Continue as alice</a> <a href="?deny">Deny</a>`;

export async function startIssuer(redirectUri: string) {
  const provider = new Provider(ISSUER, {
    clients: [{ ...CLIENT, redirect_uris: [redirectUri], grant_types: ["authorization_code", "refresh_token"] }],
    jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
    cookies: { keys: ["test"] },
    features: { devInteractions: { enabled: false } },
    pkce: { required: () => true },
    rotateRefreshToken: true,
    ttl: { IdToken: ID_TOKEN_SECONDS, AccessToken: 600, Grant: 600, Interaction: 600, RefreshToken: 600, Session: 600 },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub }) }),
  });
  const grant = new provider.Grant({ accountId: "alice", clientId: CLIENT.client_id });
  grant.addOIDCScope("openid offline_access");
  const allowed = { login: { accountId: "alice" }, consent: { grantId: await grant.save() } };
  const issued: { id_token: string; refresh_token: string }[] = [];
  provider.on("grant.success", ({ body }) => issued.push(body as (typeof issued)[number]));

  const handle = provider.callback();
  const server = createServer(
    { key: readFileSync("issuer.key"), cert: readFileSync("issuer.crt") },
    (request, response) => {
      const { pathname, search } = new URL(request.url ?? "", ISSUER);
      if (!pathname.startsWith("/interaction/")) void handle(request, response);
      else if (!search) response.setHeader("content-type", "text/html").end(LOGIN_PAGE);
      else
        void provider.interactionFinished(
          request,
          response,
          search === "?allow" ? allowed : { error: "access_denied" },
        );
    },
  );
  const { port, hostname } = new URL(ISSUER);
  await once(server.listen(Number(port), hostname), "listening");
  return { issued, revoke: () => grant.destroy(), stop: () => server.close().closeAllConnections() };
}
