package kafka

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"queen/broker/command"
	"queen/broker/service"
	"queen/broker/state"
)

const (
	// maxDescribedConfigs limits the configs in one response.
	maxDescribedConfigs = 100_000
	// describedConfigMemory is the memory in bytes of one such config, before and after it is encoded.
	describedConfigMemory = 256
)

// admin serves one request that describes or changes topics.
//
// A change reads the queue, and proposes one command that takes effect only if the queue is still as it
// was read. So a topic never has a part of a change, whichever node fails or leads meanwhile.
type admin struct {
	conn     *conn
	call     *service.Call
	refusal  failure // of every topic: the caller lacks access, or the node may be behind
	members  int
	specs    map[string]configSpec
	defaults state.Limits // the retention of new queues
	dry      bool         // the request only validates its changes
	commands int          // proposed so far
}

func (c *conn) newAdmin(call *service.Call, level service.Access, dry bool) (*admin, error) {
	cluster, err := c.server.opts.Cluster(c.socket)
	if err != nil {
		return nil, err
	}

	a := &admin{conn: c, call: call, members: len(cluster.Members), dry: dry}
	a.specs = configSpecs(a.members, c.server.opts.MaxBody)
	if err := call.Require(level); err != nil {
		a.refusal = a.translate(err)
	} else if err := call.CatchUp(); err != nil {
		a.refusal = failure{code: kerr.NotController, text: service.AsError(err).Text}
	}

	return a, call.LookUp(1, func(rd *state.Reader, _ int) error {
		defaults, err := rd.DefaultRetention()
		a.defaults = state.Limits(defaults)
		return err
	})
}

// translate is like conn.translate. NOT_CONTROLLER makes an admin client try another node.
func (a *admin) translate(err error) failure {
	f := a.conn.translate(a.call, err, kerr.RequestTimedOut)
	if f.code == kerr.NotLeaderForPartition {
		f.code = kerr.NotController
	}
	return f
}

// errTooManyChanges has a code after which clients send the remaining topics again.
var errTooManyChanges = failuref(kerr.ThrottlingQuotaExceeded,
	"one request may change %d topics: send the others again", maxTopicChanges)

// change is one topic's part of a request.
type change struct {
	topic   string
	creates bool // otherwise the topic must exist
	edit    func(topic, *topicSpec) failure
	failure
}

// perform performs the changes in order, and sets their failures. It skips a change that has already failed.
func (a *admin) perform(changes []change) error {
	for i := range changes {
		changes[i].failure = cmp.Or(changes[i].failure, a.refusal)
	}
	if a.refusal.failed() {
		return nil
	}

	// Most changes of a large request are invalid or change nothing, which takes no command to find out.
	var proposed []*change
	err := a.call.LookUp(len(changes), func(rd *state.Reader, i int) error {
		ch := &changes[i]
		if ch.failed() {
			return nil
		}

		var cmd *command.Configure
		cmd, ch.failure = a.prepare(rd, ch)
		if cmd != nil && !a.dry {
			proposed = append(proposed, ch)
		}
		return nil
	})

	for i := 0; i < len(proposed) && err == nil; i++ {
		proposed[i].failure = a.propose(proposed[i])
	}
	return err
}

// prepare returns the command of a change. The command is nil if the change fails or changes nothing.
func (a *admin) prepare(rd *state.Reader, ch *change) (*command.Configure, failure) {
	t := readTopic(rd, a.call.Tenant(), ch.topic)
	if ch.creates && t.isLoading() { // a program that creates its topics when it starts expects this code
		return nil, failure{code: kerr.TopicAlreadyExists, text: t.text}
	}
	isNew := ch.creates && t.code == kerr.UnknownTopicOrPartition
	if t.failed() && !isNew {
		return nil, t.failure
	}

	before := t.spec(a.defaults)
	after := before.clone()
	f := ch.edit(t, &after)
	if after.isTiered() && !before.isTiered() {
		after = before.withoutIdleConfigs()
		f = ch.edit(t, &after)
	}
	unchanged := after.partitions == before.partitions && maps.Equal(after.configs, before.configs)
	if f.failed() || (unchanged && !ch.creates) {
		return nil, f
	}

	days, f := planHistory(ch.topic, before, after, a.defaults)
	if f.failed() {
		return nil, f
	}

	queue := cmp.Or(t.queue, &state.QueueConfig{})
	// Kafka Connect does not start on a topic that lacks compact, and the usual remedy is to add that
	// policy. The passwords that follow must stay out of the lake too.
	compacted := after.hasPolicy(policyCompact)
	countsAsNew := ch.creates || (t.isEmpty && compacted && !before.hasPolicy(policyCompact))

	// Only an administrator ends the protection that a deleted compacted topic has left to its name.
	kept, err := rd.Protections(a.call.Tenant(), ch.topic)
	if err != nil {
		return nil, a.translate(err)
	}
	staysProtected := kept&command.ProtectByNameOnly != 0 && a.call.Require(service.AccessAdmin) != nil

	cmd := &command.Configure{Queue: ch.topic, Topic: &command.TopicChange{
		Topic:     after.stored(),
		IfVersion: queue.Version,
		Creates:   countsAsNew,
		Compacted: countsAsNew && (compacted || staysProtected),
	}}
	if after.partitions == before.partitions { // a count that pushes have raised must not become a fixed one
		cmd.Topic.Partitions = max(queue.Topic.Partitions, defaultPartitions)
	}
	changesHistory := days > 0 && days != queue.Int(command.OptSinkHistoryDays)
	limits := after.limits(a.defaults)
	if limits != before.limits(a.defaults) || cmd.Topic.KeepsAll || changesHistory {
		cmd.Options = queue.LimitOptions(limits, cmd.Topic.KeepsAll)
	}
	if changesHistory {
		if f := a.addHistory(rd, cmd, days); f.failed() {
			return nil, f
		}
	}
	if err := a.call.CheckSkippedRecords(rd, cmd); err != nil {
		return nil, a.translateConfig(err)
	}
	return cmd, failure{}
}

// translateConfig is translate for an error that the values of the configs may have caused.
func (a *admin) translateConfig(err error) failure {
	f := a.translate(err)
	if f.code == kerr.PolicyViolation {
		f.code = kerr.InvalidConfig
	}
	return f
}

// addHistory adds sinkHistoryDays to a command, unless Configure would refuse that. So a request that only
// validates gets the same refusals.
func (a *admin) addHistory(rd *state.Reader, cmd *command.Configure, days int64) failure {
	option := command.Option{Number: command.OptSinkHistoryDays, Type: command.TypeInt, Int: days}
	cmd.Options = append(cmd.Options, option)
	err := a.call.CheckOptions(rd, cmd)
	if err == nil {
		return failure{}
	}

	f := a.translateConfig(err)
	f.text = fmt.Sprintf("%s=true and %s ask for a history of %d days, which is an option of "+
		"`queen queue configure`: %s", remoteStorage, retentionMs, days, f.text)
	return f
}

// propose prepares and proposes a change, until no other request has come in between.
func (a *admin) propose(ch *change) (f failure) {
	for a.commands < maxTopicChanges {
		var cmd *command.Configure
		err := a.call.LookUp(1, func(rd *state.Reader, _ int) error {
			cmd, f = a.prepare(rd, ch)
			return nil
		})
		if err != nil {
			return a.translate(err)
		}
		if cmd == nil {
			return f
		}

		a.commands++
		queue, err := a.call.Configure(cmd)
		if errors.Is(err, service.ErrTopicChanged) {
			continue
		}
		if err != nil {
			return a.translate(err)
		}

		message := "topic configured"
		if ch.creates {
			message = "topic created"
		}
		a.call.LogChange().Str("queue", ch.topic).Int32("partitions", queue.Topic.Partitions).
			RawJSON("configs", []byte(cmp.Or(queue.Topic.Configs, "{}"))).
			Dict("options", service.NonDefaultOptions(queue)).Msg(message)
		if warning := a.call.HistoryWarning(cmd, queue); warning != "" { // a response has no field for it
			a.call.Log().Warn().Str("queue", ch.topic).Str("problem", warning).Msg("groups may miss messages")
		}
		return failure{}
	}
	return errTooManyChanges
}

func (c *conn) createTopics(call *service.Call, req *kmsg.CreateTopicsRequest) (kmsg.Response, error) {
	a, err := c.newAdmin(call, service.AccessReadWrite, req.ValidateOnly)
	if err != nil {
		return nil, err
	}

	changes := make([]change, len(req.Topics))
	for i := range req.Topics {
		want := &req.Topics[i]
		if want.NumPartitions == -1 {
			want.NumPartitions = defaultPartitions
		}
		edit := func(t topic, s *topicSpec) failure { return a.create(want, t, s) }
		changes[i] = change{topic: want.Topic, creates: true, edit: edit}
	}
	err = a.perform(changes)

	resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
	for i, ch := range changes {
		out := kmsg.NewCreateTopicsResponseTopic()
		out.Topic = ch.topic
		out.ErrorCode, out.ErrorMessage = ch.fields()
		if !ch.failed() {
			out.NumPartitions = req.Topics[i].NumPartitions
			out.ReplicationFactor = int16(a.members)
			out.Configs = []kmsg.CreateTopicsResponseTopicConfig{}
		}

		for j := 0; j < len(req.Topics[i].Configs) && !ch.failed(); j++ {
			config := req.Topics[i].Configs[j]
			out.Configs = append(out.Configs, kmsg.CreateTopicsResponseTopicConfig{
				Name:   config.Name,
				Value:  config.Value,
				Source: int8(kmsg.ConfigSourceDynamicTopicConfig),
			})
		}
		resp.Topics = append(resp.Topics, out)
	}
	return resp, err
}

// create edits the spec of a new topic. A queue that was configured over HTTP, but never written, may
// still become one.
func (a *admin) create(want *kmsg.CreateTopicsRequestTopic, t topic, s *topicSpec) failure {
	switch {
	case t.queue != nil && (t.queue.IsTopic() || !t.isEmpty):
		return failuref(kerr.TopicAlreadyExists, "topic %q already exists", want.Topic)
	case len(want.ReplicaAssignment) > 0:
		return errAssignment
	case want.NumPartitions < 1 || want.NumPartitions > maxPartitions:
		return failuref(kerr.InvalidPartitions, "%d partitions: a topic has 1 to %d", want.NumPartitions, maxPartitions)
	case int(want.ReplicationFactor) > a.members:
		return failuref(kerr.InvalidReplicationFactor, "replication factor %d: the number of nodes is %d",
			want.ReplicationFactor, a.members)
	}

	s.partitions = want.NumPartitions
	for _, config := range want.Configs {
		f := s.set(a.specs, config.Name, config.Value)
		if f.failed() {
			return f
		}
	}
	return failure{}
}

var errAssignment = failuref(kerr.InvalidReplicaAssignment, "every node stores every partition: assign none")

func (c *conn) createPartitions(call *service.Call, req *kmsg.CreatePartitionsRequest) (kmsg.Response, error) {
	a, err := c.newAdmin(call, service.AccessReadWrite, req.ValidateOnly)
	if err != nil {
		return nil, err
	}

	changes := make([]change, len(req.Topics))
	for i, want := range req.Topics {
		changes[i] = change{topic: want.Topic, edit: func(_ topic, s *topicSpec) failure {
			if len(want.Assignment) > 0 {
				return errAssignment
			}
			if want.Count <= s.partitions || want.Count > maxPartitions {
				return failuref(kerr.InvalidPartitions, "%d partitions: the topic has %d, and can only grow, up to %d",
					want.Count, s.partitions, maxPartitions)
			}
			s.partitions = want.Count
			return failure{}
		}}
	}
	err = a.perform(changes)

	resp := req.ResponseKind().(*kmsg.CreatePartitionsResponse)
	for _, ch := range changes {
		out := kmsg.CreatePartitionsResponseTopic{Topic: ch.topic}
		out.ErrorCode, out.ErrorMessage = ch.fields()
		resp.Topics = append(resp.Topics, out)
	}
	return resp, err
}

var errNotATopic = failuref(kerr.InvalidRequest, "only topics have configs: a node's settings are in its environment")

// configChange returns the change that edits the configs of a resource.
func configChange(kind kmsg.ConfigResourceType, name string, edit func(topicSpec) failure) change {
	if kind != kmsg.ConfigResourceTypeTopic {
		return change{failure: errNotATopic}
	}
	return change{topic: name, edit: func(_ topic, s *topicSpec) failure { return edit(*s) }}
}

func (c *conn) alterConfigs(call *service.Call, req *kmsg.AlterConfigsRequest) (kmsg.Response, error) {
	a, err := c.newAdmin(call, service.AccessReadWrite, req.ValidateOnly)
	if err != nil {
		return nil, err
	}

	changes := make([]change, len(req.Resources))
	for i, r := range req.Resources {
		changes[i] = configChange(r.ResourceType, r.ResourceName, func(s topicSpec) failure {
			return s.replace(a.specs, r.Configs, a.defaults)
		})
	}
	err = a.perform(changes)

	resp := req.ResponseKind().(*kmsg.AlterConfigsResponse)
	for i, r := range req.Resources {
		if changes[i].code == kerr.InvalidConfig { // KafkaJS shows only the code
			c.server.warn(&c.log, "AlterConfigs").Str("topic", r.ResourceName).Str("reason", changes[i].text).
				Msg("refused to change the configs of a Kafka topic")
		}
		out := kmsg.AlterConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName}
		out.ErrorCode, out.ErrorMessage = changes[i].fields()
		resp.Resources = append(resp.Resources, out)
	}
	return resp, err
}

func (c *conn) incrementalAlterConfigs(
	call *service.Call, req *kmsg.IncrementalAlterConfigsRequest,
) (kmsg.Response, error) {
	a, err := c.newAdmin(call, service.AccessReadWrite, req.ValidateOnly)
	if err != nil {
		return nil, err
	}

	changes := make([]change, len(req.Resources))
	for i, r := range req.Resources {
		changes[i] = configChange(r.ResourceType, r.ResourceName, func(s topicSpec) (f failure) {
			for j := 0; j < len(r.Configs) && !f.failed(); j++ {
				f = s.alter(a.specs, r.Configs[j])
			}
			return f
		})
	}
	err = a.perform(changes)

	resp := req.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
	for i, r := range req.Resources {
		out := kmsg.IncrementalAlterConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName}
		out.ErrorCode, out.ErrorMessage = changes[i].fields()
		resp.Resources = append(resp.Resources, out)
	}
	return resp, err
}

func (c *conn) describeConfigs(call *service.Call, req *kmsg.DescribeConfigsRequest) (kmsg.Response, error) {
	a, err := c.newAdmin(call, service.AccessReadOnly, false)
	if err == nil {
		err = call.ReserveResponse(min(len(req.Resources)*len(a.specs), maxDescribedConfigs) * describedConfigMemory)
	}
	if err != nil {
		return nil, err
	}

	resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
	described := 0
	return resp, call.LookUp(len(req.Resources), func(rd *state.Reader, i int) error {
		r := req.Resources[i]
		out := kmsg.DescribeConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName}
		f := a.refusal
		switch {
		case f.failed():
		case described+len(a.specs) > maxDescribedConfigs:
			f = failuref(kerr.PolicyViolation, "the response has too many configs: ask for fewer topics")
		case r.ResourceType == kmsg.ConfigResourceTypeTopic:
			out.Configs, f = a.describeTopic(readTopic(rd, call.Tenant(), r.ResourceName))
		case r.ResourceType == kmsg.ConfigResourceTypeBroker:
			out.Configs = a.describeBroker()
		default:
			f = errNotATopic
		}

		described += len(out.Configs)
		out.Configs = slices.DeleteFunc(out.Configs, func(config kmsg.DescribeConfigsResponseResourceConfig) bool {
			return len(r.ConfigNames) > 0 && !slices.Contains(r.ConfigNames, config.Name)
		})
		out.ErrorCode, out.ErrorMessage = f.fields()
		resp.Resources = append(resp.Resources, out)
		return nil
	})
}

// describeTopic returns the configs that clients have set, and the defaults that say what Queen does.
func (a *admin) describeTopic(t topic) ([]kmsg.DescribeConfigsResponseResourceConfig, failure) {
	if t.failed() {
		return nil, t.failure
	}

	s := t.spec(a.defaults)
	values := s.describeRetention(a.defaults)
	values[remoteStorage] = "false"
	values[cleanupPolicy] = policyDelete
	values[compressionType] = "producer"
	values[maxMessageBytes] = strconv.Itoa(a.conn.server.opts.MaxBody)
	values[minInSyncReplicas] = strconv.Itoa(majority(a.members))
	values[timestampType] = "CreateTime"
	maps.Copy(values, s.configs)

	configs := describeDefaults(values)
	for i, config := range configs {
		configs[i].ConfigType = a.specs[config.Name].kind
		if s.configs[config.Name] != "" {
			configs[i].Source = kmsg.ConfigSourceDynamicTopicConfig
			configs[i].IsDefault = false
		}
	}
	return configs, failure{}
}

// describeBroker returns what programs such as Debezium want to know before they create a topic.
func (a *admin) describeBroker() []kmsg.DescribeConfigsResponseResourceConfig {
	configs := describeDefaults(map[string]string{
		"auto.create.topics.enable":  strconv.FormatBool(a.conn.server.opts.Service.AutoCreates()),
		"default.replication.factor": strconv.Itoa(a.members),
		"message.max.bytes":          strconv.Itoa(a.conn.server.opts.MaxBody),
		"num.partitions":             strconv.Itoa(defaultPartitions),
	})
	for i := range configs {
		configs[i].ReadOnly = true
	}
	return configs
}

func describeDefaults(values map[string]string) []kmsg.DescribeConfigsResponseResourceConfig {
	configs := make([]kmsg.DescribeConfigsResponseResourceConfig, 0, len(values))
	for _, name := range slices.Sorted(maps.Keys(values)) {
		configs = append(configs, kmsg.DescribeConfigsResponseResourceConfig{
			Name:      name,
			Value:     new(values[name]),
			Source:    kmsg.ConfigSourceDefaultConfig,
			IsDefault: true,
		})
	}
	return configs
}

// deleteTopics waits for the sinks like a delete over HTTP, whatever timeout the request has. A client
// that closes its connection stops the delete, unless it has sent another request meanwhile: the end of
// the connection is then not read until this request is answered.
func (c *conn) deleteTopics(call *service.Call, req *kmsg.DeleteTopicsRequest) (kmsg.Response, error) {
	a, err := c.newAdmin(call, service.AccessAdmin, false)
	if err != nil {
		return nil, err
	}

	resp := req.ResponseKind().(*kmsg.DeleteTopicsResponse)
	failures := map[string]failure{}
	var names []string // to delete
	err = call.LookUp(len(req.TopicNames), func(rd *state.Reader, i int) error {
		name := req.TopicNames[i]
		if _, seen := failures[name]; seen {
			return nil
		}

		f := a.refusal
		if !f.failed() {
			f = readTopic(rd, call.Tenant(), name).failure
		}
		if !f.failed() && len(names) == maxTopicChanges {
			f = errTooManyChanges
		}
		if !f.failed() {
			names = append(names, name)
		}
		failures[name] = f
		return nil
	})
	if err != nil {
		return nil, err
	}

	if len(names) > 0 {
		for i, deletion := range call.DeleteQueues(names, service.DeleteLossless) {
			if deletion.Err != nil {
				failures[names[i]] = a.translate(deletion.Err)
			}
		}
	}

	for _, name := range req.TopicNames {
		out := kmsg.DeleteTopicsResponseTopic{Topic: &name}
		out.ErrorCode, out.ErrorMessage = failures[name].fields()
		resp.Topics = append(resp.Topics, out)
	}
	return resp, nil
}
