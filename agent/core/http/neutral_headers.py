"""The request headers that are known not to identify the caller.

Applications invent their own names for keys and identities, so the cache treats every other header as a credential. A name that is
missing here only costs cache hits. No vendor has a wildcard whose headers include an identity, as Linkerd's and CloudFront's do.
Headers that name another resource, such as X-Original-URI, are not neutral either: an authorization service answers by them.
"""

import re
from typing import Final

_STANDARD: Final = (
    rb"host|connection|keep-alive|te|trailer|transfer-encoding|upgrade|http2-settings|expect|max-forwards|date|early-data|alt-used",
    rb"content-(?:type|length|encoding|language)|accept(?:-encoding|-language|-charset|-datetime)?|a-im|available-dictionary",
    rb"range|if-(?:range|match|none-match|modified-since|unmodified-since)|cache-control|pragma|prefer|last-event-id",
    rb"proxy-(?:connection|authorization)|via|cdn-loop|surrogate-capability|(?:x-)?idempotency-key",
)
_CLIENT_SOFTWARE: Final = (
    rb"(?:x-)?(?:[a-z]+-)?user-agent|from|referer|origin|dnt|purpose|x-purpose|x-moz|upgrade-insecure-requests|x-requested-with",
    rb"sec-(?:fetch|ch|websocket)-(?!protocol).*|sec-(?:gpc|purpose|speculation-tags|browsing-topics)|service-worker",
    rb"access-control-request-.*|save-data|device-memory|dpr|width|viewport-width|downlink|ect|rtt|postman-token|x-stainless-.*",
    rb"x-(?:app|client|device|os|sdk)-(?:type|version|platform|build)",
)
_PROXIES: Final = (
    rb"forwarded|x-forwarded-(?:for|proto|protocol|scheme|ssl|host|server|port|prefix)|x-scheme",
    rb"x-original-forwarded-for|x-client-port|script-name|path-info|(?:[a-z]+-)+ip(?:v6)?",
    rb"x-envoy-(?:external-address|internal|attempt-count|expected-rq-timeout-ms|decorator-operation)",
    rb"l5d-(?:dst-canonical|orig-proto)|x-varnish|x-timer|fastly-(?:ff|ssl|client)|akamai-(?:origin-hop|grn)|x-akamai-config-log-detail",
    rb"cf-(?:ray|visitor|ip[a-z]+|region(?:-code)?|timezone|(?:postal|metro)-code|device-type)|x-amz-cf-id",
    rb"cloudfront-(?:forwarded-proto|is-[a-z]+-viewer|viewer-(?:address|asn|city|country.*|l[a-z]+itude|[a-z]+-code|time-zone))",
    rb"x-azure-(?:ref|clientip|socketip|fdid|requestchain(?:v2)?)|x-arr-log-id|x-vercel-(?:id|ip-.*|forwarded-for)",
    rb"fly-(?:region|forwarded-[a-z]+)|rndr-id|render-proxy-ttl|connect-time|total-route-time",
)
_ONE_REQUEST: Final = (
    rb"traceparent|tracestate|baggage|correlation-context|request-context|b3|x-b3-.*|x-datadog-.*|x-instana-[tsl]|sw8(?:-.*)?|ot-tracer-.*",
    rb"newrelic|x-newrelic-(?:id|transaction)|x-dynatrace|sentry-trace|x-honeycomb-trace|x-cloud-trace-context|x-ot-span-context",
    rb"(?:[a-z0-9]+-)*(?:(?:trace|span|correlation|request|req|transaction|invocation|flow)-?(?:uu)?id|traceparent|timestamp|priority)",
    rb"(?:x-)?(?:request|req|queue|retry)-(?:start|time|num|number|count|attempt|timeout(?:-ms)?|deadline)|amz-sdk-request",
    rb"grpc-(?:trace-bin|timeout|encoding|accept-encoding)|x-pilotfish-(?:why|shard|mirror|undelivered|complexity|request-type)",
)
_NEUTRAL: Final = re.compile(b"|".join([*_STANDARD, *_CLIENT_SOFTWARE, *_PROXIES, *_ONE_REQUEST]))


def is_neutral(name: bytes) -> bool:
    """Return whether a lower-case name describes only the message, the client's software or the network."""
    return _NEUTRAL.fullmatch(name.replace(b"_", b"-")) is not None
