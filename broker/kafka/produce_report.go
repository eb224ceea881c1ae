package kafka

import (
	"cmp"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"queen/broker/service"
)

// connectionClosed stands for the error code of a Produce request that is refused by closing its
// connection.
const connectionClosed = "CONNECTION_CLOSED"

// RefusalCodes returns the codes that Options.Refused can get.
func RefusalCodes() []string {
	codes := []string{connectionClosed}
	for _, code := range []*kerr.Error{
		kerr.InvalidRecord, kerr.InvalidTopicException, kerr.MessageTooLarge, kerr.NotLeaderForPartition,
		kerr.OutOfOrderSequenceNumber, kerr.PolicyViolation, kerr.TopicAuthorizationFailed, kerr.UnknownProducerID,
		kerr.UnknownTopicOrPartition, kerr.UnsupportedForMessageFormat, noTransactions.code, retryLater,
	} {
		codes = append(codes, code.Message)
	}
	return codes
}

// reportRefused counts and logs the batches of a request that have failed. Refusals with acks=0 lose
// records, so they have their own message, which other refusals cannot suppress.
func (c *conn) reportRefused(p *produceRequest) {
	message := "Kafka produce refused"
	if p.acks == 0 {
		message += ", and the records of a producer with acks=0 were not stored"
	}

	for _, b := range p.batches {
		if !b.failed() {
			continue
		}
		c.server.opts.Refused(b.code.Message)
		c.server.warn(p.call.Log(), message+b.code.Message).Str("client_id", p.clientID).
			Str("topic", b.topic).Int32("partition", b.partition).
			Str("code", b.code.Message).Str("reason", cmp.Or(b.text, b.code.Description)).Msg(message)
	}
}

// countClosed counts a Produce request that has failed as a whole with err, unless its client has
// left. conn.run logs err.
func (c *conn) countClosed(err error) {
	if errors.Is(err, errMalformed) || errors.As(err, new(*service.Error)) {
		c.server.opts.Refused(connectionClosed)
	}
}
