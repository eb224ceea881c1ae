package s3client_test

import (
	"context"
	"fmt"
	"log"

	"queen/internal/testutil/fakes3"
	"queen/upload/s3client"
)

// The client signs and retries each request. A read has a limit, and a missing object is not an error.
func Example() {
	store := fakes3.New(fakes3.Options{Bucket: "lake", Secret: "secret"}) // stands in for a real store
	defer store.Close()
	client, err := s3client.New(s3client.Options{
		Endpoint:  store.Endpoint(),
		Dial:      store.Dial,
		Region:    "us-east-1",
		Bucket:    "lake",
		AccessKey: "key",
		SecretKey: "secret",
		PathStyle: true,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx := context.Background()
	if err := client.Put(ctx, "hello.txt", "text/plain", []byte("hello")); err != nil {
		log.Fatal(err)
	}
	for _, key := range []string{"hello.txt", "missing.txt"} {
		data, found, err := client.Get(ctx, key, 1<<20)
		fmt.Printf("%s: %q, found: %t, error: %v\n", key, data, found, err)
	}

	// Output:
	// hello.txt: "hello", found: true, error: <nil>
	// missing.txt: "", found: false, error: <nil>
}
