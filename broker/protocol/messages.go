package protocol

import "queen/stages/typed"

// BrowseResponse is the body of GET /api/v1/console/messages.
type BrowseResponse struct {
	Columns  []typed.Column   `json:"columns"` // the typed columns that the sink would write now
	Messages []BrowsedMessage `json:"messages"`
	// Examined is the number of messages that this request has listed, or has read and found not to
	// match.
	Examined int `json:"examined"`
	// ExaminedTo is the timestamp of the last of the examined messages.
	ExaminedTo string `json:"examinedTo,omitempty"`
	// Unreadable is the number of messages that this request has passed over, because an operator
	// has given them up.
	Unreadable int `json:"unreadable"`
	// DeadLettersPartial means that the queue has too many dead letters to find those of all the messages.
	DeadLettersPartial bool `json:"deadLettersPartial,omitempty"`
	// Next is the cursor that continues the list. It is left out only at the end of the range.
	Next string `json:"next,omitempty"`
	// RemovedBefore is set if retention has removed a part of the rest of the range. The queue has
	// no messages before RemovedBefore.
	RemovedBefore string `json:"removedBefore,omitempty"`
	// RemovedBelow is set if retention has removed fromOffset. The partition has no lower offset
	// than RemovedBelow.
	RemovedBelow int64 `json:"removedBelow,omitempty"`
}

// BrowsedMessage is a message in the console's browser.
type BrowsedMessage struct {
	Partition     Text   `json:"partition"`
	Offset        int64  `json:"offset"`
	CreatedAt     string `json:"createdAt"`
	TransactionID Text   `json:"transactionId"` // after 256 bytes, an ellipsis replaces the rest
	TraceID       string `json:"traceId,omitempty"`
	ProducerSub   Text   `json:"producerSub,omitempty"` // shortened like TransactionID
	Status        string `json:"status"`                // as in MessageInfo, or "stored" without a group

	WaitingFor GroupNames `json:"waitingFor"`
	PassedBy   GroupNames `json:"passedBy"` // without the groups that have a dead letter of the message
	// DeadLetters has up to 5 dead letters of the message, newest first.
	DeadLetters []BrowsedLetter `json:"deadLetters,omitempty"`

	// Payload is the JSON text of the payload as a string, so that no parser rounds its numbers.
	Payload   Text `json:"payload"`
	Truncated bool `json:"truncated"` // Payload has only the first 8 KiB

	Values []ColumnValue `json:"values"` // one for each column
}

// BrowsedLetter names a dead letter.
type BrowsedLetter struct {
	ID    string `json:"id"`
	Group Text   `json:"group"`
}

// GroupNames counts some consumer groups, and names the first 5.
type GroupNames struct {
	Count int    `json:"count"`
	Names []Text `json:"names,omitempty"`
}

// ColumnValue is what a typed column holds for one message.
type ColumnValue struct {
	// Text is null for NULL. An ellipsis ends a string after 256 bytes, or after 64 with 256 columns.
	Text     *Text `json:"text"`
	Mismatch bool  `json:"mismatch,omitempty"` // the column is NULL because the value does not fit
}

// Pagination has the limit and the offset that were used for a page.
type Pagination struct {
	Limit  int `json:"limit"`
	Offset int `json:"offset"`
}

// MessageListResponse is the body of GET /api/v1/dlq and GET /api/v1/messages.
type MessageListResponse struct {
	Messages []any `json:"messages"` // DeadLetterInfo or MessageInfo
	// Total is the number of all matching dead letters. In a list of messages, or if the request
	// has upTo, Total counts only this page.
	Total      int64      `json:"total"`
	Pagination Pagination `json:"pagination"`
	// Next is the ID of the first dead letter after this page, if there is one. To get the next
	// page, a client sends this ID as upTo. Unlike an offset, an ID keeps its place while dead
	// letters are added and removed.
	Next string `json:"next,omitempty"`
	// Truncated means that the search for messages reached its limit on work. Narrow the search, or
	// begin at a later time.
	Truncated bool `json:"truncated,omitempty"`
	// RemovedBefore is set if a list of one queue's messages begins at a time that retention has
	// removed. The queue has no messages before RemovedBefore.
	RemovedBefore string `json:"removedBefore,omitempty"`

	Mode *ConsumerMode `json:"mode,omitempty"` // only in a list of messages
}

// DeadLetterInfo describes a dead letter. The JSON object also has "data" and "kafka" as in a
// pop, and the stored payload in "payload".
type DeadLetterInfo struct {
	ID            string `json:"id"`
	Queue         Text   `json:"queue"`
	Partition     Text   `json:"partition"`
	PartitionID   string `json:"partitionId"`
	CreatedAt     string `json:"createdAt"` // same as FailedAt
	ConsumerGroup Text   `json:"consumerGroup"`
	Offset        int64  `json:"offset"`
	MessageID     string `json:"messageId"`
	TransactionID Text   `json:"transactionId"`
	ErrorMessage  Text   `json:"errorMessage"`
	RetryCount    int    `json:"retryCount"`
	FailedAt      string `json:"failedAt"`
	GroupDeleted  bool   `json:"groupDeleted,omitempty"` // the queue no longer has ConsumerGroup
}

// DeleteLettersResponse is the body of the routes that delete dead letters.
type DeleteLettersResponse struct {
	Success       bool  `json:"success"`
	Queue         Text  `json:"queue"`
	ConsumerGroup *Text `json:"consumerGroup"`
	Deleted       int   `json:"deleted"`
	TransactionID Text  `json:"transactionId,omitempty"` // if the request named a message
}

// ReplayRequest is the optional body of the routes that replay a dead letter.
type ReplayRequest struct {
	// Queue and Partition say where to push the message. By default, it returns to where it was.
	Queue     string `json:"queue,omitempty"`
	Partition string `json:"partition,omitempty"`
	// GroupOnly addresses the new record to the consumer group of the dead letter. The other groups
	// pass over the record. The default is true for the dead letter's own queue, and false for another.
	GroupOnly *bool `json:"groupOnly,omitempty"`
}

// ReplayResponse is the body of the routes that replay a dead letter. With 404, it has only Result
// and Error.
type ReplayResponse struct {
	Success               bool    `json:"success"`
	Result                string  `json:"result"` // moved, duplicate or gone
	Error                 string  `json:"error,omitempty"`
	Queue                 Text    `json:"queue,omitempty"`
	Partition             Text    `json:"partition,omitempty"`
	ConsumerGroup         Text    `json:"consumerGroup,omitempty"`
	GroupOnly             bool    `json:"groupOnly,omitempty"` // no other HTTP group gets the record
	DLQID                 string  `json:"dlqId,omitempty"`
	OriginalTransactionID Text    `json:"originalTransactionId,omitempty"`
	ReplayedAs            RawJSON `json:"replayedAs,omitempty"` // has the format of one element of a push response
	DLQRowRemoved         bool    `json:"dlqRowRemoved"`
}

// MessageInfo describes a message. The JSON object also has "data" and "kafka" as in a pop, and
// the stored payload in "payload".
type MessageInfo struct {
	ID            string  `json:"id"`
	TransactionID Text    `json:"transactionId"`
	TraceID       *string `json:"traceId"`
	ProducerSub   *Text   `json:"producerSub"`
	CreatedAt     string  `json:"createdAt"`
	Offset        int64   `json:"offset"`
	Queue         Text    `json:"queue"`
	Partition     Text    `json:"partition"`
	PartitionID   string  `json:"partitionId"`
	Namespace     Text    `json:"namespace"`
	Task          Text    `json:"task"`
	IsEncrypted   bool    `json:"isEncrypted"`
	// Status is "processing" if a group has leased the message, "completed" if all groups have
	// passed the message, and otherwise "pending". The lookup of a single message can also show
	// "dead_letter".
	Status         string          `json:"status"`
	ConsumerGroups []MessageStatus `json:"consumerGroups"`
	// ErrorMessage comes from the message's newest dead letter. It is set only in the lookup of a
	// single message.
	ErrorMessage *Text `json:"errorMessage"`
	// RetryCount is set in the same way as ErrorMessage.
	RetryCount int `json:"retryCount"`

	QueuePath   Text         `json:"queuePath"`             // queue/partition
	QueueConfig QueueOptions `json:"queueConfig,omitempty"` // only in the lookup of a single message
	TxnHash     string       `json:"txnHash"`               // 16 bytes of the SHA-256 of transactionId, in hex
	Segment     *AppendPlace `json:"segment"`               // null for a dead letter
}

// AppendPlace is the place of a message among the records that one push sent to its partition.
type AppendPlace struct {
	FirstOffset int64 `json:"seq"` // offset of the first record that the push sent to the partition
	Index       int64 `json:"frameIdx"`
}

// ConsumerMode says how the queues of a list of messages are consumed.
type ConsumerMode struct {
	HasQueueMode   bool `json:"hasQueueMode"`   // some consumer pops without naming a group
	BusGroupsCount int  `json:"busGroupsCount"` // named groups; a group counts once for each queue
	// Type is "queue" if consumers pop only without a group, "bus" if they pop only in named
	// groups, "hybrid" if they do both, and otherwise "none".
	Type string `json:"type"`
}

// MessageStatus is where one group stands relative to a message.
type MessageStatus struct {
	Name           Text    `json:"name"`
	Committed      int64   `json:"committed"` // the last offset that the group has passed, or -1
	Consumed       bool    `json:"consumed"`
	LeaseExpiresAt *string `json:"leaseExpiresAt"` // null unless the message is leased
	Kafka          bool    `json:"kafka,omitempty"`
}
