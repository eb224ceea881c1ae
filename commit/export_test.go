package commit

// NextUnscanned lets a test begin with the pointer of an earlier version.
var NextUnscanned = nextUnscanned
