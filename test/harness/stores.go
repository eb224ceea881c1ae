package harness

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// minioVar names a variable with the path of the MinIO server. `make minio` sets it.
const minioVar = "QUEEN_TEST_MINIO"

// Store is a running S3 server.
type Store struct {
	URL string
	// Lake returns a directory with the current objects of a bucket. It may be a copy.
	Lake func(bucket string) string
}

// StartStore starts MinIO under `make minio`, and otherwise the gateway.
func StartStore(t testing.TB, root, bucket string) Store {
	t.Helper()
	if os.Getenv(minioVar) != "" {
		return StartMinIO(t, root, bucket)
	}
	g := StartGateway(t, root, bucket)
	return Store{URL: g.URL, Lake: g.Lake}
}

// StartMinIO starts MinIO in region us-east-1, with one bucket. It skips the test unless it runs
// under `make minio`.
func StartMinIO(t testing.TB, root, bucket string) Store {
	t.Helper()
	program := os.Getenv(minioVar)
	if program == "" {
		t.Skip("needs MinIO: run make minio")
	}
	address := fmt.Sprint("127.0.0.1:", FreePort(t))
	cmd := exec.Command(program, "server", "--address", address, filepath.Join(root, "data"))
	cmd.Env = Env{
		"HOME": root, "MINIO_ROOT_USER": AccessKey, "MINIO_ROOT_PASSWORD": SecretKey,
		"MINIO_SITE_REGION": "us-east-1", "MINIO_BROWSER": "off", "MINIO_UPDATE": "off",
	}.List()
	if _, err := Start(t, cmd).WaitLine("API: ", time.Minute); err != nil {
		t.Fatalf("minio: %v", err)
	}
	url := "http://" + address
	client := s3.New(s3.Options{
		BaseEndpoint: aws.String(url),
		Region:       "us-east-1",
		UsePathStyle: true,
		Credentials:  credentials.NewStaticCredentialsProvider(AccessKey, SecretKey, ""),
	})
	Eventually(t, time.Minute, func() (bool, string) {
		_, err := client.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: &bucket})
		return err == nil, fmt.Sprint(err)
	})
	return Store{URL: url, Lake: func(bucket string) string { return download(t, client, bucket) }}
}

// download copies a bucket to a new directory, because MinIO does not store objects as plain files.
func download(t testing.TB, client *s3.Client, bucket string) string {
	t.Helper()
	check := func(err error) {
		if err != nil {
			t.Fatalf("download bucket %s: %v", bucket, err)
		}
	}
	dir := t.TempDir()
	for pages := s3.NewListObjectsV2Paginator(client, &s3.ListObjectsV2Input{Bucket: &bucket}); pages.HasMorePages(); {
		page, err := pages.NextPage(t.Context())
		check(err)
		for _, object := range page.Contents {
			out, err := client.GetObject(t.Context(), &s3.GetObjectInput{Bucket: &bucket, Key: object.Key})
			check(err)
			data, err := io.ReadAll(out.Body)
			out.Body.Close()
			check(err)
			path := filepath.Join(dir, *object.Key)
			check(os.MkdirAll(filepath.Dir(path), 0o755))
			check(os.WriteFile(path, data, 0o644))
		}
	}
	return dir
}
