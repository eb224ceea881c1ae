package audit

import (
	"path"
	"strings"
	"testing"

	"queen/internal/lake"
	"queen/internal/testutil/fakes3"
	"queen/upload/s3client"
)

// bucket returns a fake S3 bucket that holds the lake m. The rules override the bucket's normal
// responses.
func bucket(t *testing.T, m memStore, rules ...fakes3.Rule) lake.Bucket {
	t.Helper()
	server := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "s"})
	t.Cleanup(server.Close)
	for key, data := range m {
		server.Put(key, data)
	}
	server.Script(rules...)
	client, err := s3client.New(s3client.Options{
		Endpoint: server.Endpoint(), Region: "us-east-1", Bucket: "lake", AccessKey: "k", SecretKey: "s",
		PathStyle: true, Dial: server.Dial, Attempts: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return lake.Bucket{Client: client}
}

func TestVerifiesLakeInBucket(t *testing.T) {
	m := validLake(t)
	s, problems := verify(t, bucket(t, m), Options{})
	if len(problems) > 0 || s.Records != 7 || s.Windows != 3 {
		t.Errorf("%s %q", s, problems)
	}
	delete(m, key2)
	if _, problems := verify(t, bucket(t, m), Options{}); len(problems) != 1 ||
		!strings.Contains(problems[0], "does not exist") {
		t.Errorf("%q", problems)
	}
}

// A rejected request must look neither like damage nor like a clean result. If the listing fails,
// Verify returns an error. If a GET fails, Verify reports that the queue could not be verified.
func TestStoreErrorIsNotALakeProblem(t *testing.T) {
	for name, rule := range map[string]fakes3.Rule{
		"no bucket":       {Op: "list", Status: 404, Code: "NoSuchBucket"},
		"not allowed":     {Op: "list", Status: 403, Code: "AccessDenied"},
		"manifest denied": {Op: "get", Key: "0000000002.json", Status: 403, Code: "AccessDenied"},
		"object denied":   {Op: "get", Key: "*.jsonl.gz", Status: 403, Code: "AccessDenied"},
	} {
		var problems []lake.Problem
		_, err := Verify(t.Context(), bucket(t, validLake(t), rule), Options{Options: allQueues}, func(p lake.Problem) {
			problems = append(problems, p)
		})
		unreadable := len(problems) == 1 && strings.HasPrefix(problems[0].What, "could not be verified")
		if (rule.Op == "list") != (err != nil) || (rule.Op == "get") != unreadable {
			t.Errorf("%s: %v, problems %q", name, err, problems)
		}
	}
}

// An audit sees the whole lake behind an empty page, and ignores folder keys, also in a copy on disk.
func TestVerifySkipsEmptyPagesAndFolderKeys(t *testing.T) {
	m := validLake(t)
	addFolders := func(suffix string) {
		for key := range validLake(t) {
			for dir := path.Dir(key); dir != "."; dir = path.Dir(dir) {
				m[dir+suffix] = nil
			}
		}
	}
	addFolders("_$folder$")
	onDisk := stores(t, m)["directory"]
	addFolders("/")
	for _, store := range []lake.Store{onDisk, bucket(t, m, fakes3.Rule{Op: "list", Times: 1, EmptyPage: true})} {
		if s, problems := verify(t, store, Options{}); len(problems) > 0 || s.Records != 7 {
			t.Errorf("%T: %s, problems: %q", store, s, problems)
		}
	}
}
