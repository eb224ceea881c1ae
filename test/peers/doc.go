// Package peers measures a backfill and a live job on Queen, and on Kafka with Apache Iceberg's sink
// connector. It writes the figures that the README publishes. `make bench-peers` runs it, and
// bench/README.md has the method. Wrong output fails the run, but no speed does.
package peers
