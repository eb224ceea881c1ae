package s3client

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

// The probe needs no more permissions than the sink. It distinguishes a rejected request from a
// missing object.
func TestProbeDistinguishesMissingKeyFromRejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		if err := b.Probe(t.Context(), "queen"); err != nil {
			t.Fatalf("404: %v", err)
		}
		if r := b.s3.Requests(); len(r) != 2 || r[0].Op != "head" || r[0].Key != "queen/" || r[1].Op != "get" {
			t.Errorf("requests: %s", fakes3.Transcript(r))
		}

		// A HEAD response has no error code, so only the GET distinguishes these errors from a
		// missing key.
		for _, code := range []string{"NoSuchBucket", "UnknownAccessKey"} {
			b.s3.Script(fakes3.Rule{Op: "get", Status: 404, Code: code, Times: 1})
			if err := b.Probe(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), code) {
				t.Errorf("404 %s: %v", code, err)
			}
		}

		// s3:ListBucket is not required.
		b.s3.Script(fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied", Times: 1})
		if err := b.Probe(t.Context(), "queen"); err != nil {
			t.Errorf("403 where the key is absent: %v", err)
		}

		b.s3.Script(fakes3.Rule{Op: "head", Status: 403, Times: 2}, fakes3.Rule{
			Op: "get", Status: 403, Code: "InvalidAccessKeyId", Times: 1,
		})
		if err := b.Probe(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), "InvalidAccessKeyId") {
			t.Errorf("403 without a reason: %v", err)
		}
		if err := b.Probe(t.Context(), "queen"); err == nil {
			t.Error("probe succeeded although HEAD was rejected")
		}

		b.s3.Script(fakes3.Rule{Status: 403})
		err := b.Probe(t.Context(), "queen")
		var e *Error
		if !errors.As(err, &e) || e.Status != 403 || !strings.Contains(err.Error(), "not an S3 response") {
			t.Fatalf("403: %v", err)
		}
	})
}

// An access key without s3:ListBucket gets 403 for every missing object. The sink can work with
// such a key, so the probe succeeds. If the key may not read or write either, the probe fails and
// names the missing permission.
func TestProbeWorksWithoutListPermission(t *testing.T) {
	for op, permission := range map[string]string{"put": "s3:PutObject", "head": "s3:GetObject"} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{DenyMissingKeys: true}, nil)
			for _, denied := range []string{op, "get"} {
				b.s3.Script(fakes3.Rule{Op: denied, Status: 403, Code: "AccessDenied", Body: "Access Denied"})
			}
			if err := b.Probe(t.Context(), "queen"); err == nil ||
				!strings.Contains(err.Error(), permission+" on this bucket and prefix") {
				t.Errorf("without %s: %v", permission, err)
			}
		})
	}

	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{DenyMissingKeys: true}, nil)
		for range 2 {
			if err := b.Probe(t.Context(), "queen"); err != nil {
				t.Error(err)
			}
		}
		if n := len(b.s3.Requests()); n != 5 || !slices.Equal(b.s3.Keys(), []string{"queen/"}) {
			t.Errorf("%d requests, keys %q", n, b.s3.Keys())
		}
	})
}

// The probe names the bucket's region, although the response to its first request has no body.
func TestProbeNamesTheRegion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "head", Status: 301, Header: http.Header{"X-Amz-Bucket-Region": {"eu-west-1"}}},
			fakes3.Rule{
				Op: "get", Status: 301, Code: "PermanentRedirect", Body: "use another endpoint",
				Header: http.Header{"X-Amz-Bucket-Region": {"eu-west-1"}},
			})
		if err := b.Probe(t.Context(), "queen"); err == nil ||
			!strings.Contains(err.Error(), "the bucket is in region eu-west-1, requests are signed for us-east-1") {
			t.Error(err)
		}
	})
}

// A policy may refuse an overwrite with the same error as any PUT.
func TestProbeTellsRefusedOverwriteFromRefusedPut(t *testing.T) {
	for name, c := range map[string]struct {
		refused      string
		exists, pass bool
	}{
		"overwrite":      {refused: "probe", exists: true, pass: true},
		"any PUT":        {refused: "*", exists: true},
		"the first PUT":  {refused: "probe"},
		"nothing at all": {refused: "other", exists: true, pass: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, nil)
			if c.exists {
				b.s3.Put("queen/_queen/probe", nil)
			}
			b.s3.Script(fakes3.Rule{Op: "put", Key: c.refused, Status: 403, Code: "AccessDenied"})

			err := b.Check(t.Context(), "queen")
			if (err == nil) != c.pass || (err != nil && !IsAccessDenied(err)) || len(b.s3.Keys()) > 1 {
				t.Errorf("%s is refused: %v, keys %q", name, err, b.s3.Keys())
			}
		})
	}
}

func TestCheckFailsIfItsObjectCannotBeRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "get", Status: 403, Code: "AccessDenied", Body: "not authorized: kms:Decrypt"})
		if err := b.Check(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), "allow kms:Decrypt") {
			t.Errorf("got %v", err)
		}
	})
}

func TestFirstCheckOfAVersionedBucketPassesWithoutListPermission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{Versioned: true, DenyMissingKeys: true}, nil)
		if err := b.Check(t.Context(), "queen"); err != nil {
			t.Error(err)
		}
	})
}

func TestCheckFailsIfManifestsNeedTheStorageClass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.StorageClass = "STANDARD_IA" })
		b.s3.Script(fakes3.Rule{Op: "put", Skip: 1, Status: 403, Code: "AccessDenied"})
		err := b.Check(t.Context(), "queen")
		requests := b.s3.Requests()
		class := requests[len(requests)-1].Header.Get("X-Amz-Storage-Class")
		if !IsAccessDenied(err) || !strings.Contains(err.Error(), "QUEEN_S3_STORAGE_CLASS") || class != "" {
			t.Errorf("got %v after a PUT with the class %q", err, class)
		}
	})
}

func TestProbeNamesTheReadPermissionIfItsMarkerCannotBeReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		for _, rule := range []fakes3.Rule{{Op: "get"}, {Op: "head"}, {Op: "put", Key: "queen/"}} {
			rule.Status = 403
			rule.Code = "AccessDenied"
			b.s3.Script(rule)
		}
		if err := b.Probe(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), "s3:GetObject") {
			t.Errorf("got %v", err)
		}
	})
}

func TestDryRunsEndIfTheStoreKeepsThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{}, nil)
		b.s3.Script(fakes3.Rule{Op: "put", Status: 200, Header: http.Header{"Etag": {"x"}, "X-Amz-Version-Id": {"1"}}})
		for range 10 {
			if err := b.ProbeWrite(t.Context(), "queen"); err != nil {
				t.Fatal(err)
			}
		}
		if versions := b.count("put 200"); versions != 2 {
			t.Errorf("%d versions, want one of the probe and one of the dry run", versions)
		}
	})
}

// RustFS 1.0.0-rc.4 answers a wrong Content-MD5 with 500.
func TestRealPutDecidesIfADryRunGetsAnUnexpectedAnswer(t *testing.T) {
	for status, code := range map[int]string{500: "InternalError", 400: "InvalidRequest", 403: "AccessDenied"} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{Versioned: true}, func(o *Options) { o.StorageClass = "STANDARD_IA" })
			b.s3.Script(fakes3.Rule{Op: "put", Key: "probe-dry-run", Status: status, Code: code})
			for range 2 {
				if err := b.Check(t.Context(), "queen"); err != nil {
					t.Errorf("%s: %v", code, err)
				}
			}

			b.s3.Script(fakes3.Rule{Op: "put", Status: 507, Code: "InsufficientStorage"})
			if err := b.ProbeWrite(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), "is full") {
				t.Errorf("%s, and a full store: %v", code, err)
			}
		})
	}
}

func TestOverwriteIsCheckedASecondAfterTheFirstWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBucket(t, fakes3.Options{Versioned: true}, nil)
		if err := b.Check(t.Context(), "queen"); err != nil {
			t.Fatal(err)
		}
		checkDuration(t, time.Second, time.Second, func() {
			if confirmed, err := b.CheckOverwrite(t.Context(), "queen"); !confirmed || err != nil {
				t.Errorf("got %v, %v", confirmed, err)
			}
		})
		if n := b.count("put 200"); n != 2 || len(b.s3.Keys()) != 1 {
			t.Errorf("%d PUTs, keys %q", n, b.s3.Keys())
		}
	})
}

func TestProbesPileUpNothingInAVersionedBucket(t *testing.T) {
	for _, mayList := range []bool{true, false} {
		for _, denied := range [][]string{{}, {"multipart_abort", "delete"}, {"put"}, {"get", "head"}} {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{Versioned: true, DenyMissingKeys: !mayList}, nil)
				for _, op := range denied {
					b.s3.Script(fakes3.Rule{Op: op, Status: 403, Code: "AccessDenied"})
				}

				works := !slices.Contains(denied, "put") && !slices.Contains(denied, "get")
				for range 10 {
					if err := b.ProbeWrite(t.Context(), "queen"); (err == nil) != works {
						t.Errorf("list %v, without %v: %v", mayList, denied, err)
					}
				}
				if versions := b.count("put 200"); versions > 2 || b.s3.OpenUploads() > 0 {
					t.Errorf("list %v, without %v: %d versions, %d uploads",
						mayList, denied, versions, b.s3.OpenUploads())
				}

				b.s3.ClearRules()
				if err := b.ProbeWrite(t.Context(), "queen"); err != nil {
					t.Errorf("after %v was granted: %v", denied, err)
				}
				b.s3.Delete("queen/") // as a lifecycle rule would
				if err := b.ProbeWrite(t.Context(), "queen"); err != nil {
					t.Errorf("after the marker has expired: %v", err)
				}

				b.s3.Script(fakes3.Rule{Op: "put", Status: 403, Code: "AccessDenied"})
				if err := b.ProbeWrite(t.Context(), "queen"); !IsAccessDenied(err) {
					t.Errorf("after s3:PutObject was revoked: %v", err)
				}
			})
		}
	}
}

func TestEndpointWithTheNameOfTheBucketGetsAdviceToRemoveIt(t *testing.T) {
	const remove, pathStyle = "as in QUEEN_S3_ENDPOINT=", "set QUEEN_S3_PATH_STYLE=true"
	for endpoint, advice := range map[string]string{
		"https://lake.fra1.spaces.test":           remove + "https://fra1.spaces.test ",
		"http://Lake.store.test:9000":             remove + "http://store.test:9000 ",
		"https://lake.s3.eu-west-1.amazonaws.com": remove + "https://s3.eu-west-1.amazonaws.com ",
		"https://lakehouse.store.test":            pathStyle,
		"http://lake:9000":                        pathStyle,
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, func(o *Options) {
				o.Endpoint = endpoint
				o.PathStyle = false
				o.Dial = func(_ context.Context, _, address string) (net.Conn, error) {
					return nil, &net.DNSError{Err: "no such host", Name: address, IsNotFound: true}
				}
			})
			if err := b.Check(t.Context(), "queen"); err == nil || !strings.Contains(err.Error(), advice) {
				t.Errorf("%s: got %v, want %q", endpoint, err, advice)
			}
		})
	}
}

func TestCheckFailsIfTheEndpointSelectsABucket(t *testing.T) {
	for endpoint, advice := range map[string]string{
		"http://lake.fakes3.test":  "as in QUEEN_S3_ENDPOINT=http://fakes3.test",
		"http://alias.fakes3.test": "set QUEEN_S3_ENDPOINT to the address of the store itself",
	} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Endpoint = endpoint })
			b.s3.Script(fakes3.Rule{Op: "list", Status: 404, Code: "NoSuchKey"})
			if err := b.CheckEndpoint(t.Context()); err == nil || !strings.Contains(err.Error(), advice) {
				t.Errorf("%s: got %v, want %q", endpoint, err, advice)
			}

			// Some stores answer NoSuchKey for a prefix without objects.
			requests := b.s3.Requests()
			if last := requests[len(requests)-1]; last.Op != "list" || last.Query.Get("prefix") != "" {
				t.Errorf("the last request is %s with %v", last.Op, last.Query)
			}
			if err := b.ProbeWrite(t.Context(), "queen"); err != nil {
				t.Errorf("a running sink would stop: %v", err)
			}
		})
	}
}

func TestCheckPassesIfTheListingFailsForAnotherReason(t *testing.T) {
	for status, code := range map[int]string{403: "AccessDenied", 404: "", 501: "NotImplemented"} {
		synctest.Test(t, func(t *testing.T) {
			b := newTestBucket(t, fakes3.Options{}, func(o *Options) { o.Endpoint = "http://lake.fakes3.test" })
			b.s3.Script(fakes3.Rule{Op: "list", Status: status, Code: code})
			if err := b.CheckEndpoint(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
}
