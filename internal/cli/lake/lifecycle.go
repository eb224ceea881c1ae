package lake

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"queen/internal/adminclient"
	"queen/internal/base/jsonlines"
	"queen/internal/base/textfile"
	"queen/internal/cli"
	"queen/internal/config"
	"queen/internal/lake/audit"
	"queen/internal/sinkstate"
	"queen/stages/record"
	"queen/stages/sinkapi"
)

const lifecycleHelp = `Print the S3 lifecycle rules for the lakes in a bucket.

Each lake gets a rule that removes incomplete multipart uploads. A node that is killed leaves them behind.
No listing of objects shows them, but the store charges for them.

Each queue with the option sinkTableDays gets a rule for its data objects, and a rule for its
compacted files. Both delete an object some days after the Iceberg table has dropped it. Manifests and
the table's metadata are never deleted. The command changes nothing. The default bucket is QUEEN_S3_BUCKET.

A rule counts from a file's upload, so it is late for the files that a fill or an erasure writes for old days.
"queen lake gc --delete" removes those files once their day is dropped: run it daily.

"aws s3api put-bucket-lifecycle-configuration" replaces all rules of a bucket. So give --merge the output
of "aws s3api get-bucket-lifecycle-configuration". The result then keeps the bucket's rules, except for
those that this command has printed for the same lake and tenant.

Apply the rules again whenever you raise or remove sinkTableDays.`

// maxLifecycleRules is how many rules S3 accepts for a bucket.
const maxLifecycleRules = 1000

// lifecycleRule is a rule as the AWS CLI takes it.
type lifecycleRule struct {
	ID         string
	Status     string
	Filter     struct{ Prefix string }
	Expiration struct{ Days int64 } `json:",omitzero"`

	AbortIncompleteMultipartUpload struct{ DaysAfterInitiation int64 } `json:",omitzero"`
}

// lifecycleFlags are the flags of "lake lifecycle".
type lifecycleFlags struct {
	margin     int64
	uploadDays int64
	merge      string
	bucket     string // the default
}

func newLifecycleCommand(environ []string) *cobra.Command {
	f := lifecycleFlags{bucket: config.ClientBucket(environ)}
	cmd := &cobra.Command{
		Use:   "lifecycle [s3://BUCKET]",
		Short: "Print the lifecycle rules for incomplete uploads and for the queue option sinkTableDays",
		Long:  lifecycleHelp,
		Example: "  aws s3api get-bucket-lifecycle-configuration --bucket lake > old.json\n" +
			"  queen lake lifecycle s3://lake --merge old.json > new.json\n" +
			"  aws s3api put-bucket-lifecycle-configuration --bucket lake --lifecycle-configuration file://new.json",
		Args: cobra.MaximumNArgs(1),
	}

	cmd.Flags().Int64Var(&f.margin, "margin-days", 5,
		"`days` between a drop and the deletion; must exceed QUEEN_S3_ICEBERG_SNAPSHOT_HOURS and any outage")
	cmd.Flags().Int64Var(&f.uploadDays, "upload-days", 7,
		"`days` after which an incomplete upload is removed; 0 leaves that rule out, as MinIO requires")
	cmd.Flags().StringVar(&f.merge, "merge", "", "`file` with the bucket's current rules, to keep them")
	return cli.WithBroker(environ, cmd, f.print)
}

func (f *lifecycleFlags) print(ctx context.Context, cmd *cobra.Command, c *adminclient.Client, args []string) error {
	target := append(args, "s3://"+f.bucket)[0]
	bucket, isURL := strings.CutPrefix(strings.TrimSuffix(target, "/"), "s3://")
	switch {
	case len(args) == 0 && f.bucket == "":
		return cli.Usagef("QUEEN_S3_BUCKET is not set, so name the bucket: `queen lake lifecycle s3://BUCKET`")
	case !isURL || bucket == "" || strings.Contains(bucket, "/"):
		return cli.Usagef("%q is not s3://BUCKET: lifecycle rules belong to a whole bucket", target)
	case f.margin < 1 || f.margin > 1000:
		return cli.Usagef("--margin-days is %d: it must be between 1 and 1000", f.margin)
	case f.uploadDays < 0 || f.uploadDays > 1000:
		return cli.Usagef("--upload-days is %d: it must be between 0 and 1000", f.uploadDays)
	}

	rules, err := readLifecycleRules(f.merge)
	if err != nil {
		return cli.Usagef("--merge: %v", err)
	}
	resolved, err := c.ResolveTenant(ctx)
	if err != nil {
		return err
	}
	tenant, err := record.ParseTenantID(resolved)
	if err != nil {
		return err
	}
	registered, err := c.Sinks(ctx)
	if err != nil {
		return err
	}

	// Read this after the options, so that a table has dropped at least what those options exclude.
	queues, err := audit.NewLog(c).Completeness(ctx, "")
	if err != nil {
		return err
	}

	dropsDays := slices.ContainsFunc(slices.Collect(maps.Values(registered.Options)),
		func(o sinkstate.QueueOptions) bool { return o.TableDays > 0 })
	found := false
	for _, sink := range registered.Sinks {
		sinkBucket, prefix := sink.Location().Split()
		if sinkBucket != bucket {
			continue
		}

		found = true
		rules = f.replaceUploadRule(rules, prefix)
		if !sink.Iceberg {
			continue
		}

		if hours := int64(sink.SnapshotAge.Sub(0).Hours()); dropsDays && f.margin*24 <= hours {
			return cli.Usagef("--margin-days is %d, but the tables of sink %q keep snapshots for %d hours, "+
				"so a rule would delete objects that they list: pass at least %d",
				f.margin, sink.Name, hours, hours/24+1)
		}
		i := slices.IndexFunc(queues, func(q sinkstate.Completeness) bool { return q.Sink == sink.Name && q.DropDue })
		if i >= 0 {
			return fmt.Errorf("the table of queue %q has not dropped its old days yet, or Glue names an older "+
				"version, so a rule could delete objects that it lists: try again in a minute, or see `queen status`",
				queues[i].Queue)
		}
		rules = f.replaceRules(rules, prefix, tenant, registered.Options)
	}

	switch {
	case !found:
		return fmt.Errorf("no sink writes to bucket %q: `queen sink list` shows the sinks", bucket)
	case len(rules) == 0 && f.merge == "":
		return errors.New("no rule is needed, because no table has the option sinkTableDays and --upload-days is 0: " +
			"to take Queen's earlier rules out of the bucket's rules, use --merge")
	case len(rules) == 0:
		return errors.New("no rule is left, because no table has the option sinkTableDays and --upload-days is 0: " +
			"remove the bucket's rules with `aws s3api delete-bucket-lifecycle`")
	case len(rules) > maxLifecycleRules:
		return fmt.Errorf("%d rules are needed, and S3 accepts %d: write one rule for all queues instead "+
			"(see `queen docs lake expire-with-your-own-rule`)", len(rules), maxLifecycleRules)
	case f.merge == "":
		cli.Warnf(cmd, "applying these rules removes all other rules of the bucket: use --merge to keep them")
	}

	out := json.NewEncoder(cli.PayloadOutput(cmd))
	out.SetEscapeHTML(false)
	out.SetIndent("", "  ")
	return out.Encode(map[string]any{"Rules": rules})
}

// replaceUploadRule returns rules with the current rule for the incomplete uploads of a lake in place of
// the earlier one. Queen cannot abort those uploads itself: a node that has lost a queue without knowing
// it would abort the uploads of the new owner.
func (f *lifecycleFlags) replaceUploadRule(rules []any, prefix string) []any {
	lake := sha256.Sum256([]byte(prefix))
	rule := lifecycleRule{ID: fmt.Sprintf("queen-uploads-%x", lake[:6]), Status: "Enabled"}
	rule.Filter.Prefix = prefix + "/"
	rule.AbortIncompleteMultipartUpload.DaysAfterInitiation = f.uploadDays
	rules = deleteRules(rules, rule.ID)
	if f.uploadDays == 0 {
		return rules
	}
	return append(rules, rule)
}

// deleteRules removes the rules whose ID begins with idPrefix.
func deleteRules(rules []any, idPrefix string) []any {
	return slices.DeleteFunc(rules, func(rule any) bool {
		fields, _ := rule.(map[string]any) // a rule from --merge
		id, _ := fields["ID"].(string)
		if own, ok := rule.(lifecycleRule); ok { // two sinks may have the same prefix
			id = own.ID
		}
		return strings.HasPrefix(id, idPrefix)
	})
}

// replaceRules returns rules with the current rules of one lake and tenant in place of their earlier rules.
//
// A rule counts an object's age from its upload, which is never before the day of its records. That holds
// for a backfill and for a compacted file too. The table drops a day once sinkTableDays more days
// have ended, which is sinkTableDays+1 days after the day began.
func (f *lifecycleFlags) replaceRules(
	rules []any, prefix string, tenant record.TenantID, options map[string]sinkstate.QueueOptions,
) []any {
	lake := sha256.Sum256([]byte(prefix + "/" + tenant.String()))
	idPrefix := fmt.Sprintf("queen-%x-", lake[:6])
	rules = deleteRules(rules, idPrefix)

	for _, queue := range slices.Sorted(maps.Keys(options)) {
		days := options[queue].TableDays
		if days == 0 {
			continue
		}

		add := func(kind, keyPrefix string) {
			rule := lifecycleRule{ID: idPrefix + sinkstate.TableName(queue) + "-" + kind, Status: "Enabled"}
			rule.Filter.Prefix = keyPrefix
			rule.Expiration.Days = days + 1 + f.margin
			rules = append(rules, rule)
		}
		add("objects", sinkapi.DataRoot(prefix, tenant, queue))
		add("copies", sinkstate.TableRoot(prefix, tenant, queue)+"/data/")
	}
	return rules
}

// readLifecycleRules returns the rules in a file, or none if path is "".
func readLifecycleRules(path string) ([]any, error) {
	if path == "" {
		return nil, nil
	}
	text, err := textfile.Read(path)
	if err != nil {
		return nil, err
	}
	if err := jsonlines.CheckDocument(text); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	// An empty file is refused too. It is what a failed request for the rules leaves behind.
	var current struct{ Rules []any }
	if json.Unmarshal(text, &current) != nil || current.Rules == nil {
		return nil, fmt.Errorf("%s is not a JSON object with Rules: if the bucket has none, leave out --merge", path)
	}

	for i, rule := range current.Rules {
		fields, _ := rule.(map[string]any)
		if err := movePrefixIntoFilter(fields); err != nil {
			return nil, fmt.Errorf("rule %d of %s %w", i+1, path, err)
		}
	}
	return current.Rules, nil
}

// movePrefixIntoFilter converts a rule of the older form, which has a Prefix instead of a Filter. AWS
// refuses a list of rules that has both forms. The rule must go on matching the same objects.
func movePrefixIntoFilter(rule map[string]any) error {
	prefix, found := rule["Prefix"].(string)
	if !found {
		return nil
	}

	filter, _ := rule["Filter"].(map[string]any)
	switch {
	case len(filter) == 0, len(filter) == 1 && filter["Prefix"] == "":
		rule["Filter"] = map[string]any{"Prefix": prefix}
	case prefix != "" && filter["Prefix"] != prefix:
		return fmt.Errorf("has both a Filter and the Prefix %q: move the prefix into the filter", prefix)
	}
	delete(rule, "Prefix")
	return nil
}
