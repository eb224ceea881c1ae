package upload

import (
	"fmt"
	"reflect"
	"testing"

	"queen/internal/testutil/fakes3"
	"queen/stages"
	"queen/stages/record"
	"queen/upload/s3client"
)

func TestManifestIsReadInPages(t *testing.T) {
	server := fakes3.New(fakes3.Options{Bucket: "lake"})
	defer server.Close()
	client, err := s3client.New(s3client.Options{
		Endpoint: server.Endpoint(), Region: "r", Bucket: "lake", AccessKey: "a", SecretKey: "s", PathStyle: true,
		Dial: server.Dial,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	lake := Lake{Client: client, Identity: Identity{Tenant: testTenant, Queue: "q"}, Prefix: "queen"}
	if r, err := lake.OpenManifest(t.Context(), 1); r != nil || err != nil {
		t.Errorf("no manifest: %v, %v", r, err)
	}

	m := Manifest{
		Tenant: testTenant.String(), Queue: "q", K: 1, Records: 7,
		MinTS: new(record.Micros(1)), MaxTS: new(record.Micros(2)),
	}
	object := func(i int) Object {
		return Object{Key: fmt.Sprintf("%0400d", i), Range: &stages.Object{Partition: "é\n"}}
	}
	perPage := ManifestPageBytes/len(new(object(0)).append(nil, false)) + 1
	for _, objects := range []int{0, 1, perPage - 1, perPage, perPage + 1, 3 * perPage} {
		for len(m.Objects) < objects {
			m.Objects = append(m.Objects, object(len(m.Objects)))
		}
		server.Put(lake.ManifestKey(1), m.Append(nil))

		r, err := lake.OpenManifest(t.Context(), 1)
		if err != nil || len(r.Objects) != min(objects, perPage) || r.Records != 7 || *r.MaxTS != 2 {
			t.Fatalf("%d objects: %d in memory, %v", objects, len(r.Objects), err)
		}

		var all []Object
		for o, err := range r.All(t.Context()) {
			all = append(all, o)
			if err != nil {
				t.Fatal(err)
			}
		}
		if !reflect.DeepEqual(all, m.Objects) {
			t.Errorf("%d objects: got %d, or others", objects, len(all))
		}
	}

	// A manifest that is cut off right after an object must be an error, and not a shorter list.
	r, _ := lake.OpenManifest(t.Context(), 1)
	server.Put(lake.ManifestKey(1), m.Objects[perPage].append(m.Append(nil)[:r.PageBytes], false))
	for _, err = range r.All(t.Context()) {
	}
	if _, openErr := lake.OpenManifest(t.Context(), 1); err == nil || openErr == nil {
		t.Errorf("a truncated manifest: %v, %v", err, openErr)
	}
}
