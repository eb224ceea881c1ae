package upload_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"queen/internal/testutil/fakes3"
	"queen/stages"
	"queen/stages/record"
	"queen/stages/sinkapi"
	"queen/upload"
	"queen/upload/s3client"
)

// The stage and Finish write a window's object, and then its manifest. Both keys follow from the window's intent.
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

	stage := upload.NewSendStage(upload.StageOptions{
		Client:    client,
		Sink:      "example",
		Tenant:    record.DefaultTenant,
		Threshold: upload.MinPart,
		Describe:  func(string, string) (ext, contentType string, err error) { return "csv", "text/csv", nil },
	})
	defer stage.Close()

	start := record.MicrosOf(time.Date(2026, 10, 2, 10, 0, 0, 0, time.UTC))
	job := &stages.Job{
		Queue: sinkapi.QueueInfo{Name: "orders"},
		Intent: sinkapi.Intent{
			K: 1, Start: start, End: start.Add(time.Minute),
			Format: "csv", Compression: "none", Layout: "merged", Align: "day", Prefix: "queen",
		},
	}
	stats := stages.Stats{Records: 1, Partitions: 1, MinTS: start, MaxTS: start}
	chunk := stages.Chunk{Job: job, Data: []byte("eu,0,42\n"), EndOfJob: true, Stats: stats}

	ctx := context.Background()
	err = stage.Do(ctx, chunk, func(pending upload.Pending) error {
		up, err := upload.Finish(ctx, pending)
		if err != nil {
			return err
		}
		fmt.Printf("%s lists %d bytes\n", up.Manifest, up.Bytes)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}

	// Output:
	// queen/_queen/tenant=00000000-0000-0000-0000-000000000001/queue=orders/windows/0000000001.json lists 8 bytes
}
