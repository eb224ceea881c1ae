package s3client

import (
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"queen/internal/testutil/fakes3"
)

// listKeys returns the keys under queen/, separated by spaces.
func (b *testBucket) listKeys(t *testing.T, pageSize int32) (string, error) {
	var keys []string
	for object, err := range b.ListPaged(t.Context(), "queen/", "queen/0", pageSize) {
		if err != nil {
			return strings.Join(keys, " "), err
		}
		keys = append(keys, strings.TrimPrefix(object.Key, "queen/"))
	}
	return strings.Join(keys, " "), nil
}

// truncatedPage answers one listing with a page that is not the last.
func truncatedPage(token string, keys ...string) fakes3.Rule {
	body := "<ListBucketResult><IsTruncated>true</IsTruncated>"
	if token != "" {
		body += "<NextContinuationToken>" + token + "</NextContinuationToken>"
	}
	for _, key := range keys {
		body += "<Contents><Key>queen/" + key + "</Key></Contents>"
	}
	return fakes3.Rule{Op: "list", Times: 1, Status: 200, Body: body + "</ListBucketResult>"}
}

// A listing is complete, or ends with an error after a bounded number of requests.
func TestListingIsCompleteOrFails(t *testing.T) {
	var endless, sameKeys []fakes3.Rule
	for i := range maxEmptyPages + 1 {
		endless = append(endless, truncatedPage(fmt.Sprint(i)))
		sameKeys = append(sameKeys, truncatedPage(fmt.Sprint(i), "a"))
	}
	afterA := base64.RawURLEncoding.EncodeToString([]byte("queen/a")) // a token of the fake server
	circle := []fakes3.Rule{truncatedPage("1", "a"), truncatedPage("2", "b"), truncatedPage("3", "c")}

	for _, c := range []struct {
		name     string
		rules    []fakes3.Rule
		wantErr  error
		requests int
	}{
		{"empty first page", []fakes3.Rule{{Op: "list", Times: 1, EmptyPage: true}}, nil, 2},
		{"empty page in the middle", []fakes3.Rule{truncatedPage("1", "a"), truncatedPage(afterA)}, nil, 3},
		{"keys without a token", []fakes3.Rule{truncatedPage("", "a")}, nil, 2},
		{"neither keys nor a token", []fakes3.Rule{truncatedPage("")}, errNoToken, 1},
		{"the same token", slices.Repeat([]fakes3.Rule{truncatedPage("1")}, 9), errPageRepeats, 2},
		{"the same keys", sameKeys, errPageRepeats, 2},
		{"a circle", slices.Repeat(circle, 9), errPageRepeats, 7},
		{"tokens for ever", endless, errEmptyPages, maxEmptyPages},
		{"no body", []fakes3.Rule{{Status: 200}}, errNotAListing, 6},
		{"a web page", []fakes3.Rule{{Status: 200, Body: "<html><p>Welcome</p></html>"}}, errNotAListing, 6},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				for _, key := range []string{"a", "b", "c"} {
					b.s3.Put("queen/"+key, nil)
				}
				b.s3.Script(c.rules...)

				keys, err := b.listKeys(t, 2)
				if !errors.Is(err, c.wantErr) || IsRejected(err) || (err == nil && keys != "a b c") {
					t.Errorf("got %q and %v, want the error %v", keys, err, c.wantErr)
				}

				requests := b.s3.Requests()
				if len(requests) != c.requests {
					t.Errorf("%d requests, want %d", len(requests), c.requests)
				}
				for _, r := range requests {
					if r.Query.Has("continuation-token") && r.Query.Has("start-after") {
						t.Fatalf("s3proxy would reject %v", r.Query)
					}
				}
			})
		})
	}
}

// Folder keys are left out, and many of them take few requests even if the caller wants small pages.
func TestListingSkipsFolderKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		for i := range 100 {
			b.s3.Put(fmt.Sprintf("queen/dir%d/", i), nil)
			b.s3.Put(fmt.Sprintf("queen/dir%d_$folder$", i), nil)
		}
		b.s3.Put("queen/object", nil)
		if keys, err := b.listKeys(t, 1); err != nil || keys != "object" || len(b.s3.Requests()) != 3 {
			t.Errorf("got %q and %v in %d requests", keys, err, len(b.s3.Requests()))
		}
	})
}
