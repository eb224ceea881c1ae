// Package openapi runs Schemathesis, which generates requests from an OpenAPI description, against
// a real broker with a sink. No response may be a 500 or differ from docs/reference/openapi.yaml,
// and every operation must succeed at least once. `make openapi` installs and runs Schemathesis,
// and hooks.py adapts the generated requests to the broker.
package openapi
