// Package openapi runs Schemathesis against a real broker with a sink. No response may be a 500 or
// differ from docs/reference/openapi.yaml, and every operation must succeed at least once.
// `make openapi` installs Schemathesis and runs it; hooks.py adapts it to the broker.
package openapi
