// Package peers measures a backfill of Queen beside one of Kafka with Apache Iceberg's sink
// connector, and writes the figures that the README publishes. `make bench-peers` runs it, and
// bench/README.md has the method. Wrong output fails the run, but no speed does.
package peers
