package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/upload/s3client"
)

const concurrentDeletes = 16

// ScratchPrefix returns a key prefix below parent, which may be empty. The prefix has a random part,
// so all objects under it belong to one benchmark and can be deleted.
func ScratchPrefix(parent string) string {
	name := "queen-bench-" + time.Now().UTC().Format("20060102-150405-") + strings.ToLower(rand.Text()[:8])
	return strings.TrimLeft(strings.TrimRight(parent, "/")+"/"+name, "/")
}

// DeleteObjects deletes all objects under a prefix that ScratchPrefix returned.
func DeleteObjects(ctx context.Context, client *s3client.Client, prefix string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(concurrentDeletes)
	for object, err := range client.List(ctx, prefix+"/", "") {
		if err != nil {
			return cmp.Or(group.Wait(), err)
		}
		group.Go(func() error { return client.Delete(ctx, object.Key) })
	}
	return group.Wait()
}
