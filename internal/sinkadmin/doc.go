// Package sinkadmin has the paths, requests and responses of the HTTP routes that administer sinks. The
// server (broker/api) and the command line share them. docs/reference/openapi.yaml describes the routes.
package sinkadmin
