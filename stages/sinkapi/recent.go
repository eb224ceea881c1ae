package sinkapi

import (
	"slices"
	"time"

	"queen/stages/record"
)

// MinObjectLifetime is the shortest lifetime that a bucket's lifecycle rule can give an object. A
// window that is missing sooner after its commit has not expired, however old its records are.
const MinObjectLifetime = 24 * time.Hour

// RecentCommits says when a queue's newest windows were committed. It contains one element for each
// hour (UTC) with a commit, oldest first, and goes back MinObjectLifetime from the last commit. So
// it contains at most 25 elements.
type RecentCommits []CommitHour

// CommitHour describes the commits of one hour.
type CommitHour struct {
	First uint64 `json:"k"`  // the first window that was committed in the hour
	Last  int64  `json:"at"` // when the last one was, on the log clock, in seconds since the epoch
}

// Add returns the list after the commit of window k. It does not modify the receiver.
func (r RecentCommits) Add(k uint64, now record.Micros) RecentCommits {
	const secondsPerHour = 3600
	hour := CommitHour{First: k, Last: now.Time().Unix()}
	r = r.unexpired(now)
	if n := len(r); n > 0 && r[n-1].Last/secondsPerHour >= hour.Last/secondsPerHour {
		hour = CommitHour{First: r[n-1].First, Last: max(hour.Last, r[n-1].Last)}
		r = r[:n-1]
	}
	return append(slices.Clip(r), hour)
}

// First returns the first window that cannot have expired by now, or false if all windows can. The
// windows of one hour count as committed with the last of them. That matches S3, whose lifecycle
// rules round an object's lifetime up to the next midnight.
func (r RecentCommits) First(now record.Micros) (k uint64, ok bool) {
	if r = r.unexpired(now); len(r) == 0 {
		return 0, false
	}
	return r[0].First, true
}

func (r RecentCommits) unexpired(now record.Micros) RecentCommits {
	for len(r) > 0 && now.Time().Sub(time.Unix(r[0].Last, 0)) >= MinObjectLifetime {
		r = r[1:]
	}
	return r
}
