# An application behind a sign-in with OpenID Connect. README.md has the steps.
name: sign-in

services:
  app:
    image: myapp:1.0.0
    x-muster:
      routes:
        - host: ${SITE:?the host name of the application}
          port: 8000
          forward_auth: auth:4180/
          auth_headers: [X-Auth-Request-User, X-Auth-Request-Email, X-Auth-Request-Groups]

  auth:
    image: quay.io/oauth2-proxy/oauth2-proxy:v7.15.1
    command:
      - --http-address=0.0.0.0:4180
      - --reverse-proxy
      # A request with a session gets 202 and the user's headers. Any other is redirected to the provider.
      - --upstream=static://202
      - --set-xauthrequest
      - --skip-provider-button
      - --provider=oidc
      - --oidc-issuer-url=${ISSUER:?the URL of the identity provider}
      - --client-id=${CLIENT_ID:?the name of this application at the provider}
      - --client-secret-file=/run/secrets/client-secret
      - --code-challenge-method=S256
      - --redirect-url=https://${SITE}/oauth2/callback
      - --email-domain=${EMAIL_DOMAIN:?the domain of the users who may sign in}
      - --cookie-secret-file=/run/secrets/cookie-secret
      - --cookie-refresh=${REFRESH:-5m}
    secrets: [client-secret, cookie-secret]
    x-muster:
      routes:
        # The provider sends the browser back to this path, so it needs no session.
        - {host: "${SITE}", path: /oauth2, port: 4180}

secrets:
  client-secret: {file: secrets/client-secret}
  cookie-secret: {file: secrets/cookie-secret}
