// Package openapi keeps docs/reference/openapi.yaml in step with the code. It has only tests.
//
// The operations in that file are written by hand and checked against the route tables. So are the
// schemas of bodies that have no Go type. A schema with a name like api.HealthResponse is derived
// from that type and its comments: refer to it, and run `make generate`.
//
// test/openapi checks the responses of a running broker against the file.
package openapi
