package sql

import "queen/internal/lake"

// QueueLayout says where in a bucket a sink writes one queue, and how.
type QueueLayout struct {
	Prefix, Tenant, Queue string
	Format, Align         string
}

// SampleQuery returns a short DuckDB script that shows ten records of a queue, with each payload as text.
// Unlike DDL, it does not read the lake, so it misses the objects of another format or alignment. The
// script for a bucket has placeholders for the keys.
func SampleQuery(at Location, l QueueLayout) string {
	t := &table{location: at, path: l.Prefix + "/" + lake.QueuePath(l.Tenant, l.Queue)}
	s := shape{format: l.Format, hour: l.Align != "day"}

	// Without Hive partitioning, no part of the path can replace a typed column of the same name.
	query := duckDBLines(quoted(t.duckDBGlob(s))+", hive_partitioning = false", "payload")
	if s.format == "parquet" {
		query = "SELECT *\n  FROM read_parquet(" + quoted(t.duckDBGlob(s)+t.extensions(s)) +
			",\n    union_by_name = true, hive_partitioning = false)"
	}
	query += "\n  LIMIT 10;"

	if at.Bucket == "" {
		return query
	}
	return duckDBStore(at) + "\n" + query
}
