package kafka

import (
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/command"
	"queen/broker/state"
)

// Kafka's tiered storage (KIP-405) is a queue's history. With remote.storage.enable=true, retention.ms is the
// option sinkHistoryDays, and local.retention.ms and local.retention.bytes are the queue's retention.
//
// The options can say more than the configs: a queue may keep 90 days on its disks, and have a history of
// 30. Its retention.ms is then 90 days, because that much can be read. A client that writes this value back
// must not change the history, so only a request that changes a value is checked and converted to options.

const (
	remoteStorage       = "remote.storage.enable"
	remoteCopyDisable   = "remote.log.copy.disable"
	localRetentionMs    = "local.retention.ms"
	localRetentionBytes = "local.retention.bytes"

	followsRetention = -2 // as the value of local.retention.ms or local.retention.bytes

	secondsPerDay    = 24 * 60 * 60
	millisPerDay     = secondsPerDay * 1000
	maxHistoryMillis = state.MaxHistoryDays * millisPerDay
)

func (s topicSpec) isTrue(name string) bool { return strings.EqualFold(s.configs[name], "true") }

func (s topicSpec) isTiered() bool { return s.isTrue(remoteStorage) }

// totalMillis returns the retention.ms of a tiered topic. Its default is rounded up to whole days.
func (s topicSpec) totalMillis(defaults state.Limits) int64 {
	millis, isSet := s.number(retentionMs)
	switch {
	case isSet:
		return millis
	case defaults.Seconds == 0:
		return unlimited
	}
	return saturatingProduct((defaults.Seconds-1)/secondsPerDay+1, millisPerDay)
}

// localMillis returns how long the disks keep the records of a tiered topic, or unlimited.
func (s topicSpec) localMillis(defaults state.Limits) int64 {
	millis, isSet := s.number(localRetentionMs)
	if !isSet || millis == followsRetention {
		return s.totalMillis(defaults)
	}
	return millis
}

// withoutIdleConfigs returns a copy without the configs that do nothing while a topic is not tiered. They
// were accepted on that condition, so they must not remove records when the history is turned on.
func (s topicSpec) withoutIdleConfigs() topicSpec {
	s = s.clone()
	delete(s.configs, localRetentionMs)
	delete(s.configs, localRetentionBytes)
	delete(s.configs, remoteCopyDisable)
	return s
}

// adoptHistory replaces each stored config that disagrees with the options of q, which has a history.
func (s topicSpec) adoptHistory(q *state.QueueConfig, defaults state.Limits) {
	if !s.isTiered() {
		s.configs[remoteStorage] = "true"
	}
	if s.isTrue(remoteCopyDisable) {
		delete(s.configs, remoteCopyDisable)
	}
	if size, _ := s.number(retentionBytes); size != unlimited {
		delete(s.configs, retentionBytes)
	}

	disk := q.Limits()
	history := q.Int(command.OptSinkHistoryDays) * millisPerDay
	readable := int64(unlimited)
	if disk.Seconds > 0 {
		readable = max(history, saturatingProduct(disk.Seconds, 1000))
	}
	total := s.totalMillis(defaults)
	isLongest := total == unlimited && history == maxHistoryMillis
	if total != readable && !isLongest {
		s.configs[retentionMs] = strconv.FormatInt(readable, 10)
	}

	stored := s.configuredLimits(defaults)
	values := s.describeLimits(disk)
	if stored.Seconds != disk.Seconds {
		s.configs[localRetentionMs] = values[retentionMs]
	}
	if stored.Bytes != disk.Bytes {
		s.configs[localRetentionBytes] = values[retentionBytes]
	}
}

// describeRetention returns the four retention configs, with the defaults for those that are not set.
func (s topicSpec) describeRetention(defaults state.Limits) map[string]string {
	values := s.describeLimits(defaults)
	values[localRetentionMs] = strconv.Itoa(followsRetention)
	values[localRetentionBytes] = strconv.Itoa(followsRetention)
	if s.isTiered() {
		if defaults.Bytes > 0 && s.configs[retentionBytes] == "" { // the default size limits only the disks
			values[localRetentionBytes] = values[retentionBytes]
		}
		values[retentionBytes] = strconv.Itoa(unlimited)
		values[retentionMs] = strconv.FormatInt(s.totalMillis(defaults), 10)
	}

	for name := range values {
		if n, isSet := s.number(name); isSet {
			values[name] = strconv.FormatInt(n, 10)
		}
	}
	return values
}

// planHistory returns the sinkHistoryDays that a topic needs after a change, or 0 if the change does not
// concern a history.
func planHistory(name string, before, after topicSpec, defaults state.Limits) (days int64, _ failure) {
	switch {
	case !after.isTiered() && before.isTiered():
		// MirrorMaker, Strimzi and Terraform delete each config that they do not list.
		return 0, failuref(kerr.InvalidConfig, "a Kafka client cannot turn the history off: keep %s=true, or run "+
			"`queen queue configure %s sinkHistoryDays=`", remoteStorage, name)
	case !after.isTiered():
		return 0, failure{}
	case after.isTrue(remoteCopyDisable):
		return 0, failuref(kerr.InvalidConfig, "%s=true: the value must be false, because the history needs every "+
			"record in the lake. To pause the sink, run `queen queue configure %s sinkEnabled=false`",
			remoteCopyDisable, name)
	}

	before.partitions = after.partitions // the description of a default size depends on them
	isSame := before.isTiered() && maps.Equal(before.describeRetention(defaults), after.describeRetention(defaults))

	// A compacted topic can have got its history from `queen queue configure`. It may stay as it is, or have
	// a retention.
	wasCompacted := before.isTiered() && before.hasPolicy(policyCompact)
	stays := isSame && !before.hasPolicy(policyDelete)
	mayBeCompacted := wasCompacted && (stays || after.hasPolicy(policyDelete))
	if after.hasPolicy(policyCompact) && !mayBeCompacted {
		return 0, failuref(kerr.InvalidConfig, "%s=%q: with %s=true, the value must be delete, as in Kafka",
			cleanupPolicy, after.configs[cleanupPolicy], remoteStorage)
	}

	if isSame {
		return 0, failure{}
	}
	return after.historyDays(defaults)
}

// historyDays returns the length of a tiered topic's history, unless Queen cannot keep its retention.
func (s topicSpec) historyDays(defaults state.Limits) (int64, failure) {
	refuse := func(name string, value int64, want string) (int64, failure) {
		return 0, failuref(kerr.InvalidConfig, "%s=%d: with %s=true, the value must be %s",
			name, value, remoteStorage, want)
	}

	total := s.totalMillis(defaults)
	local := s.localMillis(defaults)
	size, hasSize := s.number(retentionBytes)
	switch {
	case hasSize && size != unlimited:
		return refuse(retentionBytes, size, "-1, because the history has no limit by size. "+
			localRetentionBytes+" limits the disks")
	case total == unlimited:
		return state.MaxHistoryDays, failure{}
	case total == 0 || total%millisPerDay != 0 || total > maxHistoryMillis:
		days := min(total/millisPerDay+1, state.MaxHistoryDays)
		return refuse(retentionMs, total, fmt.Sprintf("-1 or 1 to %d whole days, such as %d, because the history "+
			"ends at the start of a day. %s limits the disks",
			state.MaxHistoryDays, days*millisPerDay, localRetentionMs))
	case local == unlimited || local > total:
		return refuse(localRetentionMs, local, fmt.Sprintf("-2, or from 0 to %s=%d, because the records on the "+
			"disks can be read too", retentionMs, total))
	}
	return total / millisPerDay, failure{}
}
