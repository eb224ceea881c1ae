openapi: 3.1.0
info:
  title: Queen
  version: 0.1.0
  summary: A message broker that mirrors its queues to S3, exactly once.
  description: |
    Any node of a cluster accepts any request. Bodies are JSON in UTF-8, and may be compressed (`Content-Encoding: gzip`
    or `zstd`). Percent-encode names in a path, including slashes. HEAD works wherever GET does, except for pops.
    Later versions may add fields to responses, and values to their enumerations.
    An unknown or repeated field of a body gets 400. So does such a query parameter, except in a GET that only reads.

    Besides those that it lists, any operation can return these errors:

    | status | |
    |---|---|
    | 401, 403 | The token is missing or does not allow the request, or the host or origin is not accepted. |
    | 408, 413, 415 | The body stalled; it or a name is too large; its encoding is not supported. |
    | 421 | On the proxy port, the host names no cluster. |
    | 429, 503 | Send the request again after `Retry-After`. With `outcome_unknown`, it may have been applied. |
    | 503 | On the proxy port, the API key is from before a restore or a forced recovery that is not confirmed yet. |
    | 500 | An internal error; see the log of the node. |
    | 507 | The disk is full. |
servers:
  - {url: 'http://localhost:6632', description: The client port}
  - {url: 'http://localhost:6711', description: 'The proxy port, for tenants with an API key'}
tags:
  - {name: Records, description: Write the log and read it by offset.}
  - {name: Queues, description: Queues and their options.}
  - {name: Consumers, description: Lease and acknowledge messages.}
  - {name: Groups, description: The positions of consumer groups.}
  - {name: Messages, description: Look up messages and dead letters.}
  - {name: Timers, description: Messages that are pushed later.}
  - {name: Documents, description: 'A replicated, versioned key-value store, and locks.'}
  - {name: Iceberg, description: 'The read-only part of the Apache Iceberg REST catalog protocol, and table maintenance.'}
  - {name: Console, description: What the web console and `queen status` show.}
  - {name: Node, description: 'Health, status, metrics, backup and recovery.'}
  - {name: Membership, description: The nodes of a cluster. A node without QUEEN_RAFT_PEERS returns 404.}
  - {name: Control plane, description: 'Tenants, their clusters, API keys and sinks.'}

paths:
  /api/v1/push:
    post:
      operationId: push
      tags: [Records]
      summary: Push records
      description: >-
        Stores all records or none, and creates their queues and partitions. Set a `transactionId` on every record that
        you may have to send again. In a Kafka topic that has never used `Default`, that name means `0`. If a Kafka
        client has given a topic more than one partition, a push, transaction or timer gets 400 if it would raise that
        number, or create the first partition that Kafka cannot see. With `QUEEN_AUTO_CREATE_QUEUES=false`, one for an
        unknown queue gets 404.
      security: [{token: [write-only]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [items]
              properties:
                items: {type: array, maxItems: 100000, items: {$ref: '#/components/schemas/PushItem'}}
            example:
              items:
                - {queue: orders, partition: cust-1, payload: {order: 1, total: 42.5}, transactionId: o-1}
      responses:
        '201':
          description: The records are on disk, in a cluster on a majority of the nodes. One result per item.
          content:
            application/json:
              schema:
                type: array
                items: {$ref: '#/components/schemas/PushResult'}
              example:
                - index: 0
                  message_id: 01a0fc0e-7100-7000-8000-000000000001
                  transaction_id: o-1
                  queueName: orders
                  status: queued
                  offset: 0
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/fetch:
    post:
      operationId: fetch
      tags: [Records]
      summary: Read records by offset
      description: The broker keeps no position. To continue, ask for the last offset that you received plus 1.
      security: [{token: [read-only]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [entries]
              properties:
                entries: {type: array, maxItems: 1024, items: {$ref: '#/components/schemas/FetchEntry'}}
                maxBytes: {type: integer, format: int64, description: Limits the payloads of all entries together.}
                maxWaitMs: {type: integer, default: 0, description: How long to wait for minBytes; 30000 at most.}
                minBytes: {type: integer, default: 1}
                history: {$ref: '#/components/schemas/ReadHistory'}
            example: {entries: [{queue: orders, partition: cust-1, offset: 0}]}
      responses:
        '200':
          description: One result per entry.
          content:
            application/json:
              schema:
                type: object
                required: [entries]
                properties:
                  entries: {type: array, items: {$ref: '#/components/schemas/FetchResult'}}
              example:
                entries:
                  - queue: orders
                    partition: cust-1
                    records:
                      - {offset: 0, transactionId: o-1, payload: {order: 1}, ts: '2026-10-02T10:00:01.000000Z'}
                    highWatermark: 1
                    logStartOffset: 0
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/fetch/offsets:
    post:
      operationId: findOffsets
      tags: [Records]
      summary: Find the first offset at or after a time
      security: [{token: [read-only]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [entries]
              properties:
                entries: {type: array, maxItems: 1024, items: {$ref: '#/components/schemas/OffsetEntry'}}
                history: {$ref: '#/components/schemas/ReadHistory'}
            example: {entries: [{queue: orders, partition: cust-1, timestamp: '2026-10-02T10:00:00Z'}]}
      responses:
        '200':
          description: One result per entry.
          content:
            application/json:
              schema:
                type: object
                required: [entries]
                properties:
                  entries: {type: array, items: {$ref: '#/components/schemas/OffsetResult'}}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/partitions/changed:
    post:
      operationId: listPartitions
      tags: [Records]
      summary: List the partitions of queues, or those written since a time
      security: [{token: [read-only]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [entries]
              properties:
                entries: {type: array, maxItems: 1024, items: {$ref: '#/components/schemas/ChangedEntry'}}
            example: {entries: [{queue: orders, since: '2026-10-02T10:00:00Z', limit: 100}]}
      responses:
        '200':
          description: One page per entry. No record with a timestamp at or before safeTime is missing.
          content:
            application/json:
              schema:
                type: object
                required: [safeTime, safeTimeDegraded, entries]
                properties:
                  safeTime: {$ref: '#/components/schemas/Timestamp'}
                  safeTimeDegraded: {const: false}
                  entries: {type: array, items: {$ref: '#/components/schemas/ChangedResult'}}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/configure:
    post:
      operationId: configureQueue
      tags: [Queues]
      summary: Create a queue or change its options
      security: [{token: [read-write]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ConfigureRequest'}
            example: {queue: orders, options: {retentionEnabled: true, retentionSeconds: 604800}}
      responses:
        '200':
          description: The queue with all its options.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.ConfigureResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/resources/queues:
    get:
      operationId: listQueues
      tags: [Queues]
      summary: List queues
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/stats'}
      responses:
        '200': {$ref: '#/components/responses/Queues'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/resources/queues/{queue}:
    parameters:
      - {$ref: '#/components/parameters/queue'}
    get:
      operationId: getQueue
      tags: [Queues]
      summary: Get a queue with its options and partitions
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The queue.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.QueueDetailResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      operationId: deleteQueue
      tags: [Queues]
      summary: Delete a queue
      description: >-
        Deletes its records, groups, timers and dead letters, but nothing in the bucket. If the queue is mirrored,
        the request first waits up to 20 s until its records are in the lake. If a record would still be lost, the
        request gets 409 `not_mirrored`, and deletes nothing.
      security: [{token: [admin]}]
      parameters:
        - name: wait
          in: query
          description: With `false`, the queue is always deleted, at once. `lost` counts its unmirrored records.
          schema: {type: boolean, default: true}
      responses:
        '200':
          description: The queue does not exist any more.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.DeleteQueueResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/resources/queues/{queue}/depth:
    parameters:
      - {$ref: '#/components/parameters/queue'}
    get:
      operationId: getQueueDepth
      tags: [Queues]
      summary: Count the open messages of each partition
      security: [{token: [read-only]}]
      parameters:
        - name: group
          in: query
          description: By default, the Queen group with the largest lag.
          schema: {type: string}
        - {$ref: '#/components/parameters/protocol'}
      responses:
        '200':
          description: The counts.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.DepthResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/resources/overview:
    get:
      operationId: getResourceOverview
      tags: [Queues]
      summary: Sum up all queues
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The totals.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.OverviewResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/resources/namespaces:
    get:
      operationId: listQueueNamespaces
      tags: [Queues]
      summary: Sum up the queues of each namespace
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The namespaces.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.NamespaceListResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/resources/tasks:
    get:
      operationId: listQueueTasks
      tags: [Queues]
      summary: Sum up the queues of each task
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The tasks.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.TaskListResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/resources/partitions:
    get:
      operationId: listBusiestPartitions
      tags: [Queues]
      summary: List the partitions with the most pending messages
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/queueFilter'}
        - name: limit
          in: query
          description: The most partitions to return.
          schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
      responses:
        '200':
          description: The partitions.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.PartitionListResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/status:
    get:
      operationId: getTenantStatus
      tags: [Queues]
      summary: Count the tenant's messages
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The current totals.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.TenantStatusResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/status/queues:
    get:
      operationId: listQueueStatuses
      tags: [Queues]
      summary: List queues, as /api/v1/resources/queues does
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/stats'}
      responses:
        '200': {$ref: '#/components/responses/Queues'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/status/queues/{queue}:
    parameters:
      - {$ref: '#/components/parameters/queue'}
    get:
      operationId: getQueueStatus
      tags: [Queues]
      summary: Get a queue with its options and totals
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The queue.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.QueueStatusResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/sinks:
    get:
      operationId: listSinks
      tags: [Queues]
      summary: List the registered sinks, and since when each has covered its queues
      security: [{token: [read-only]}]
      parameters:
        - name: recentlyMirrored
          in: query
          description: Also list the deleted queues of which a window was committed within the last day.
          schema: {type: boolean, default: false}
        - name: protectionsOf
          in: query
          description: Also return the protections of the queue with this name, which may be deleted.
          schema: {type: string}
      responses:
        '200':
          description: The sinks of the caller's tenant.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.SinksResponse'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/sinks/completeness:
    get:
      operationId: getCompleteness
      tags: [Queues]
      summary: Say for which timestamps the lakes have all records of a queue
      security: [{token: [read-only]}]
      parameters:
        - name: queue
          in: query
          description: Answer only for this queue. By default, the token's mirrored and paused queues are listed.
          schema: {type: string}
      responses:
        '200':
          description: One element for each sink and queue. The list is empty if no sink mirrors the queue.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.CompletenessResponse'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/sinks/flush:
    post:
      operationId: flushSinks
      tags: [Queues]
      summary: Ask the sinks to close their open windows
      description: >-
        The request does not wait. The records are in the lake when `getCompleteness` has reached the `through`
        of the response. Without a body, all queues are flushed.
      security: [{token: [read-write]}]
      requestBody:
        required: false
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.FlushRequest'}
            example: {queue: orders}
      responses:
        '200':
          description: The flush covers every record before `through`.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.FlushResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/sinks/fill:
    get:
      operationId: getFill
      tags: [Queues]
      summary: Say how far the fill of a queue's Iceberg table has come
      security: [{token: [read-only]}]
      parameters:
        - name: queue
          in: query
          required: true
          schema: {type: string}
          example: orders
        - name: count
          in: query
          description: Also count the files that lack a column. This reads the bucket, and gets 503 if that fails.
          schema: {type: boolean, default: false}
        - name: from
          in: query
          description: Count only from this UTC day on.
          schema: {type: string, format: date}
      responses:
        '200':
          description: The latest fill. For a queue without a table, `hasTable` is false.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.FillResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}
    post:
      operationId: fillTable
      tags: [Queues]
      summary: Start, cancel or decline the rewriting of a table's files that lack a typed column
      description: The request does not wait, and can be repeated. If a fill is impossible, a 400 says why.
      security: [{token: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.FillRequest'}
            example: {queue: orders, from: '2026-01-31'}
      responses:
        '200':
          description: The request is stored.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.FillResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/sinks/erase:
    get:
      operationId: getErasure
      tags: [Queues]
      summary: Say how far the latest erasure of a queue's records has come
      security: [{token: [read-only]}]
      parameters:
        - name: queue
          in: query
          required: true
          schema: {type: string}
          example: orders
      responses:
        '200':
          description: The latest erasure, or null if the queue never had one.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.EraseResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}
    post:
      operationId: eraseRecords
      tags: [Queues]
      summary: Check or confirm the erasure of records from the log and the lake
      description: >-
        With `records`, the queue's owner checks what would change. Once the state is `checked`, send the erasure's
        `id` as `confirm`, which cannot be undone. Neither request waits, and both can be repeated. If an erasure is
        impossible, a 400 or the state `refused` says why.
      security: [{token: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.EraseRequest'}
            example: {queue: orders, records: {'0': [[1791010800000000, 17]]}, trimLog: true}
      responses:
        '200':
          description: The request is stored.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.EraseResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/sinks/exclude:
    post:
      operationId: excludeQueue
      tags: [Queues]
      summary: Stop mirroring a paused queue for good
      description: If a lake lacks records of the queue, the request needs `abandon`. It can be repeated.
      security: [{token: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.ExcludeRequest'}
            example: {sink: default, queue: users, abandon: true}
      responses:
        '200':
          description: The sinks, and their relations to the queues.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.SinksResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/pop:
    get:
      operationId: popAny
      tags: [Consumers]
      summary: Lease messages of any queue of a namespace or task
      description: At least one of `namespace` and `task` is required.
      security: [{token: [consume]}]
      parameters:
        - {$ref: '#/components/parameters/namespace'}
        - {$ref: '#/components/parameters/task'}
        - {$ref: '#/components/parameters/consumerGroup'}
        - {$ref: '#/components/parameters/subscriptionMode'}
        - {$ref: '#/components/parameters/subscriptionFrom'}
        - {$ref: '#/components/parameters/conflation'}
        - {$ref: '#/components/parameters/batch'}
        - {$ref: '#/components/parameters/partitions'}
        - {$ref: '#/components/parameters/autopilot'}
        - {$ref: '#/components/parameters/wait'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/leaseSeconds'}
        - {$ref: '#/components/parameters/autoAck'}
        - {$ref: '#/components/parameters/commitOnDelivery'}
        - {$ref: '#/components/parameters/frames'}
        - {$ref: '#/components/parameters/raw'}
      responses:
        '200': {$ref: '#/components/responses/Messages'}
        '204':
          description: There are no messages.
        '400': {$ref: '#/components/responses/PopBadRequest'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/pop/queue/{queue}:
    parameters:
      - {$ref: '#/components/parameters/queue'}
    get:
      operationId: pop
      tags: [Consumers]
      summary: Lease the next messages of a queue
      description: >-
        The first pop of a group creates it, and the queue too. With `QUEEN_AUTO_CREATE_QUEUES=false`, an unknown queue
        counts as empty instead. `namespace` and `task` have no effect.
      security: [{token: [consume]}]
      parameters:
        - {$ref: '#/components/parameters/namespace'}
        - {$ref: '#/components/parameters/task'}
        - {$ref: '#/components/parameters/consumerGroup'}
        - {$ref: '#/components/parameters/subscriptionMode'}
        - {$ref: '#/components/parameters/subscriptionFrom'}
        - {$ref: '#/components/parameters/conflation'}
        - {$ref: '#/components/parameters/batch'}
        - {$ref: '#/components/parameters/partitions'}
        - {$ref: '#/components/parameters/autopilot'}
        - {$ref: '#/components/parameters/wait'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/leaseSeconds'}
        - {$ref: '#/components/parameters/autoAck'}
        - {$ref: '#/components/parameters/commitOnDelivery'}
        - {$ref: '#/components/parameters/frames'}
        - {$ref: '#/components/parameters/raw'}
      responses:
        '200': {$ref: '#/components/responses/Messages'}
        '204':
          description: There are no messages.
        '400': {$ref: '#/components/responses/PopBadRequest'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/pop/queue/{queue}/partition/{partition}:
    parameters:
      - {$ref: '#/components/parameters/queue'}
      - {$ref: '#/components/parameters/partition'}
    get:
      operationId: popPartition
      tags: [Consumers]
      summary: Lease the next messages of a partition
      description: The parameters `namespace` and `task` have no effect.
      security: [{token: [consume]}]
      parameters:
        - {$ref: '#/components/parameters/namespace'}
        - {$ref: '#/components/parameters/task'}
        - {$ref: '#/components/parameters/consumerGroup'}
        - {$ref: '#/components/parameters/subscriptionMode'}
        - {$ref: '#/components/parameters/subscriptionFrom'}
        - {$ref: '#/components/parameters/conflation'}
        - {$ref: '#/components/parameters/batch'}
        - {$ref: '#/components/parameters/partitions'}
        - {$ref: '#/components/parameters/autopilot'}
        - {$ref: '#/components/parameters/wait'}
        - {$ref: '#/components/parameters/timeout'}
        - {$ref: '#/components/parameters/leaseSeconds'}
        - {$ref: '#/components/parameters/autoAck'}
        - {$ref: '#/components/parameters/commitOnDelivery'}
        - {$ref: '#/components/parameters/frames'}
        - {$ref: '#/components/parameters/raw'}
      responses:
        '200': {$ref: '#/components/responses/Messages'}
        '204':
          description: There are no messages.
        '400': {$ref: '#/components/responses/PopBadRequest'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/ack:
    post:
      operationId: ack
      tags: [Consumers]
      summary: Report the status of a message
      security: [{token: [consume]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/Ack'}
            example:
              consumerGroup: billing
              partitionId: '3'
              transactionId: o-1
              leaseId: 01a0fc0e-7100-7004-8000-000000000005
              status: completed
      responses:
        '200': {$ref: '#/components/responses/Acks'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/ack/batch:
    post:
      operationId: ackBatch
      tags: [Consumers]
      summary: Report the status of several messages
      security: [{token: [consume]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [acknowledgments]
              properties:
                consumerGroup: {type: string, description: For the acks that name none.}
                acknowledgments: {type: array, maxItems: 50000, items: {$ref: '#/components/schemas/Ack'}}
            example:
              consumerGroup: billing
              acknowledgments:
                - {partitionId: '3', transactionId: o-1, leaseId: 01a0fc0e-7100-7004-8000-000000000005}
      responses:
        '200': {$ref: '#/components/responses/Acks'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/lease/{leaseId}/extend:
    parameters:
      - name: leaseId
        in: path
        required: true
        schema: {type: string, format: uuid}
        example: 01a0fc0e-7100-7004-8000-000000000005
    post:
      operationId: extendLease
      tags: [Consumers]
      summary: Extend a lease
      security: [{token: [consume]}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                seconds: {type: integer, minimum: 1, maximum: 31622400, default: 60}
            example: {seconds: 120}
      responses:
        '200':
          description: Check `success`, which is false if the lease is over.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.ExtendResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/transaction:
    post:
      operationId: transact
      tags: [Consumers]
      summary: Push, ack, write documents and schedule timers atomically
      security: [{token: [read-write]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              properties:
                operations:
                  type: array
                  maxItems: 50000
                  items:
                    anyOf:
                      - {$ref: '#/components/schemas/PushOperation'}
                      - {$ref: '#/components/schemas/AckOperation'}
                requiredLeases:
                  type: array
                  maxItems: 1024
                  items: {format: uuid, type: string}
                  description: Leases that must be live.
                kv:
                  type: array
                  maxItems: 64
                  items: {$ref: '#/components/schemas/KVOperation'}
                  description: Any operations but getPrefix.
                timers: {type: array, maxItems: 1024, items: {$ref: '#/components/schemas/TimerOperation'}}
            example:
              operations:
                - {type: push, items: [{queue: orders, payload: {order: 2}, transactionId: o-2}]}
              kv:
                - {op: incr, ns: jobs, key: orders, delta: 1, forever: true}
              timers:
                - {op: schedule, queue: orders, timerKey: remind-2, delayMs: 60000, payload: eyJvcmRlciI6Mn0=}
      responses:
        '200':
          description: Check `success`. After a rollback, `reason` is `rejected_ack`, `duplicate` or `kv_precondition`.
          content:
            application/json:
              schema:
                anyOf:
                  - {$ref: '#/components/schemas/TransactionResponse'}
                  - {$ref: '#/components/schemas/api.RollbackResponse'}
        '400': &transactionRejected
          description: >-
            The request is invalid. With 404, a queue does not exist and may not be created. With 409, the request
            conflicts with a limit or an encryption key.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.RollbackResponse'}
        '404': *transactionRejected
        '409': *transactionRejected
        default: {$ref: '#/components/responses/TransactionError'}

  /api/v1/consumer-groups:
    get:
      operationId: listGroups
      tags: [Groups]
      summary: List the groups of all queues with their lag
      description: Includes the Kafka groups that have committed an offset.
      security: [{token: [read-only]}]
      responses:
        '200':
          description: One element per group and queue.
          content:
            application/json:
              schema:
                type: array
                items: {$ref: '#/components/schemas/api.GroupInfo'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/consumer-groups/lagging:
    get:
      operationId: listLaggingPartitions
      tags: [Groups]
      summary: List the partitions in which a group lags
      security: [{token: [read-only]}]
      parameters:
        - name: minLagSeconds
          in: query
          description: The least age of the oldest open message.
          schema: {type: integer, minimum: 0, default: 3600}
      responses:
        '200':
          description: One element per group and partition.
          content:
            application/json:
              schema:
                type: array
                items: {$ref: '#/components/schemas/api.LaggingPartition'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/consumer-groups/{group}:
    parameters:
      - {$ref: '#/components/parameters/group'}
    get:
      operationId: getGroup
      tags: [Groups]
      summary: Get the positions of a group
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/protocol'}
      responses:
        '200':
          description: The positions, by the name of the queue.
          content:
            application/json:
              schema:
                type: object
                additionalProperties: {$ref: '#/components/schemas/api.GroupDetail'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      operationId: deleteGroup
      tags: [Groups]
      summary: Delete a group from all queues
      description: A Kafka group is refused with 400.
      security: [{token: [admin]}]
      parameters:
        - {$ref: '#/components/parameters/deleteMetadata'}
      responses:
        '200':
          description: >-
            `queues` is empty if there was no such group.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.DeleteGroupResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/consumer-groups/{group}/queues/{queue}:
    parameters:
      - {$ref: '#/components/parameters/group'}
      - {$ref: '#/components/parameters/queue'}
    delete:
      operationId: deleteGroupOfQueue
      tags: [Groups]
      summary: Delete a group from one queue
      description: A Kafka group is refused with 400.
      security: [{token: [admin]}]
      parameters:
        - {$ref: '#/components/parameters/deleteMetadata'}
      responses:
        '200':
          description: >-
            `queues` is empty if there was no such group.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.DeleteGroupResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/consumer-groups/{group}/subscription:
    parameters:
      - {$ref: '#/components/parameters/group'}
    post:
      operationId: seekGroup
      tags: [Groups]
      summary: Move a group in all its queues
      description: A Kafka group is refused with 400.
      security: [{token: [read-write]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [subscriptionTimestamp]
              additionalProperties: false
              properties:
                subscriptionTimestamp: {$ref: '#/components/schemas/TimeOrMillis'}
                dryRun: {type: boolean, description: 'Only count what the seek would skip and repeat.'}
            example: {subscriptionTimestamp: '2026-10-02T10:00:00Z'}
      responses:
        '200':
          description: The group was moved, unless this was a dry run.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.SeekResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/consumer-groups/{group}/queues/{queue}/seek:
    parameters:
      - {$ref: '#/components/parameters/group'}
      - {$ref: '#/components/parameters/queue'}
    post:
      operationId: seekQueue
      tags: [Groups]
      summary: Move a group in one queue
      description: A Kafka group is refused with 400.
      security: [{token: [read-write]}]
      requestBody:
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SeekRequest'}
            example: {timestamp: '2026-10-02T10:00:00Z'}
      responses:
        '200':
          description: The group was moved, unless this was a dry run.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.SeekResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/consumer-groups/{group}/queues/{queue}/partitions/{partition}/seek:
    parameters:
      - {$ref: '#/components/parameters/group'}
      - {$ref: '#/components/parameters/queue'}
      - {$ref: '#/components/parameters/partition'}
    post:
      operationId: seekPartition
      tags: [Groups]
      summary: Move a group in one partition
      description: A Kafka group is refused with 400.
      security: [{token: [read-write]}]
      requestBody:
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SeekRequest'}
            example: {toEnd: true}
      responses:
        '200':
          description: The group was moved, unless this was a dry run.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.SeekResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/messages:
    get:
      operationId: listMessages
      tags: [Messages]
      summary: List messages
      description: Oldest first, one queue after the other. By default, `from` is an hour ago.
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/queueFilter'}
        - {$ref: '#/components/parameters/partitionFilter'}
        - {$ref: '#/components/parameters/namespace'}
        - {$ref: '#/components/parameters/task'}
        - name: status
          in: query
          schema: {type: string, enum: [pending, processing, completed]}
        - name: fromOffset
          in: query
          description: The lowest offset to list. It needs `partition`, and `from` still applies.
          schema: {type: integer, minimum: 0}
        - {$ref: '#/components/parameters/from'}
        - {$ref: '#/components/parameters/to'}
        - name: limit
          in: query
          description: 1000 at most.
          schema: {type: integer, minimum: 1, default: 200}
        - {$ref: '#/components/parameters/offset'}
      responses:
        '200':
          description: A page. `total` is the number of messages on it.
          content:
            application/json:
              schema:
                type: object
                required: [messages, total, pagination]
                properties:
                  messages: {type: array, items: {$ref: '#/components/schemas/api.MessageInfo'}}
                  total: {type: integer, format: int64}
                  pagination: {$ref: '#/components/schemas/api.Pagination'}
                  truncated: {type: boolean, description: 'The search gave up before the page was full: narrow it.'}
                  removedBefore: {$ref: '#/components/schemas/Timestamp'}
                  mode: {$ref: '#/components/schemas/api.ConsumerMode'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/messages/{partitionId}/{transactionId}:
    parameters:
      - {$ref: '#/components/parameters/partitionId'}
      - {$ref: '#/components/parameters/transactionId'}
    get:
      operationId: getMessage
      tags: [Messages]
      summary: Get a message, and where each group stands
      description: >-
        Finds a message while its transaction id is remembered for deduplication, or while it has a dead letter.
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The message.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.MessageInfo'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      operationId: deleteDeadLettersOfMessage
      tags: [Messages]
      summary: Delete the dead letters of a message
      description: The message stays in the log.
      security: [{token: [read-write]}]
      responses:
        '200':
          description: They were deleted.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.DeleteLettersResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/messages/{partitionId}/{transactionId}/retry:
    parameters:
      - {$ref: '#/components/parameters/partitionId'}
      - {$ref: '#/components/parameters/transactionId'}
    post:
      operationId: replayMessage
      tags: [Messages]
      summary: Replay the newest dead letter of a message
      security: [{token: [read-write]}]
      requestBody:
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ReplayRequest'}
            example: {partition: retries}
      responses:
        '200':
          description: The message was pushed again, and its dead letter removed.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.ReplayResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/DeadLetterGone'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/dlq:
    get:
      operationId: listDeadLetters
      tags: [Messages]
      summary: List dead letters, newest first
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/queueFilter'}
        - {$ref: '#/components/parameters/groupFilter'}
        - {$ref: '#/components/parameters/partitionFilter'}
        - {$ref: '#/components/parameters/from'}
        - {$ref: '#/components/parameters/to'}
        - name: limit
          in: query
          description: 1000 at most.
          schema: {type: integer, minimum: 1, default: 100}
        - {$ref: '#/components/parameters/offset'}
        - {$ref: '#/components/parameters/deadLetterId'}
        - {$ref: '#/components/parameters/deadLetterUpTo'}
        - name: payloads
          in: query
          description: If false, `data` and `payload` are null.
          schema: {type: boolean, default: true}
      responses:
        '200':
          description: A page. `total` is the number of all matching dead letters, or with `upTo` of those on the page.
          content:
            application/json:
              schema:
                type: object
                required: [messages, total, pagination]
                properties:
                  messages: {type: array, items: {$ref: '#/components/schemas/api.DeadLetterInfo'}}
                  total: {type: integer, format: int64}
                  next: {type: string, format: uuid, description: Send it as `upTo` to get the next page.}
                  pagination: {$ref: '#/components/schemas/api.Pagination'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      operationId: deleteDeadLetters
      tags: [Messages]
      summary: Delete dead letters of a queue
      description: After an error, some may have been deleted.
      security: [{token: [admin]}]
      parameters:
        - {$ref: '#/components/parameters/requiredQueue'}
        - {$ref: '#/components/parameters/groupFilter'}
        - {$ref: '#/components/parameters/partitionFilter'}
        - {$ref: '#/components/parameters/from'}
        - {$ref: '#/components/parameters/to'}
        - {$ref: '#/components/parameters/deadLetterId'}
        - {$ref: '#/components/parameters/deadLetterUpTo'}
      responses:
        '200':
          description: They were deleted.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.DeleteLettersResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/dlq/{id}/replay:
    parameters:
      - name: id
        in: path
        required: true
        schema: {type: string, format: uuid}
        example: 00000000-0000-0001-0000-000000000001
    post:
      operationId: replayDeadLetter
      tags: [Messages]
      summary: Replay a dead letter
      security: [{token: [read-write]}]
      requestBody:
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ReplayRequest'}
            example: {partition: retries}
      responses:
        '200':
          description: The message was pushed again, and its dead letter removed.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.ReplayResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/DeadLetterGone'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/timers:
    post:
      operationId: changeTimers
      tags: [Timers]
      summary: Schedule or cancel delayed messages
      description: >-
        Applies all operations or none. Cancelling a timer, or replacing one that another subject
        scheduled, needs read-write access.
      security: [{token: [write-only]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [operations]
              properties:
                operations: {type: array, maxItems: 1024, items: {$ref: '#/components/schemas/TimerOperation'}}
            example:
              operations:
                - {op: schedule, queue: orders, timerKey: remind-1, delayMs: 60000, payload: eyJvcmRlciI6MX0=}
      responses:
        '200':
          description: One result per operation.
          content:
            application/json:
              schema:
                type: object
                required: [results]
                properties:
                  results: {type: array, items: {$ref: '#/components/schemas/api.TimerResult'}}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        '404':
          description: A queue does not exist and may not be created.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.KVErrorResponse'}
        '409': {$ref: '#/components/responses/KVConflict'}
        default: {$ref: '#/components/responses/KVError'}

  /api/v1/timers/{queue}:
    parameters:
      - {$ref: '#/components/parameters/queue'}
    get:
      operationId: listTimers
      tags: [Timers]
      summary: List the timers that have not fired
      security: [{token: [read-only]}]
      parameters:
        - name: limit
          in: query
          description: 1000 at most.
          schema: {type: integer, minimum: 1, default: 100}
        - name: after
          in: query
          description: >-
            `nextAfter` of the previous page.
          schema: {type: string}
      responses:
        '200':
          description: A page, which may be shorter than `limit`.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.TimerListResponse'}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}

  /api/v1/timers/{queue}/{key}:
    parameters:
      - {$ref: '#/components/parameters/queue'}
      - {$ref: '#/components/parameters/key'}
    get:
      operationId: getTimer
      tags: [Timers]
      summary: Get a timer
      security: [{token: [read-only]}]
      responses:
        '200':
          description: Check `found`.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.TimerInfo'}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}
    delete:
      operationId: cancelTimer
      tags: [Timers]
      summary: Cancel a timer
      security: [{token: [read-write]}]
      parameters:
        - name: txn
          in: query
          description: Returned as `txn` if there is no such timer.
          schema: {type: string}
      responses:
        '200':
          description: >-
            `status` is `cancelled`, or `absent` if it may have fired.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.TimerResult'}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}

  /api/v1/kv:
    post:
      operationId: applyKV
      tags: [Documents]
      summary: Apply operations on documents atomically
      description: >-
        They run in order, except that `getMany` and `getPrefix` run last. Clients can read the namespaces `queen-s3` of
        the sink and `queen-kafka` of the Kafka listener, but not write them.
      security: [{token: [read-write]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [operations]
              properties:
                operations: {type: array, maxItems: 256, items: {$ref: '#/components/schemas/KVOperation'}}
            example:
              operations:
                - {op: putIfAbsent, ns: jobs, key: nightly, value: {owner: worker-1}, ttlSeconds: 60}
                - {op: getPrefix, ns: jobs, prefix: night}
      responses:
        '200':
          description: One result per operation, or the required operation that failed, in which case none was applied.
          content:
            application/json:
              schema:
                anyOf:
                  - {$ref: '#/components/schemas/KVResults'}
                  - {$ref: '#/components/schemas/KVPreconditionFailed'}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}

  /api/v1/kv/{ns}/{key}:
    parameters:
      - name: ns
        in: path
        required: true
        schema: {$ref: '#/components/schemas/Namespace'}
        example: jobs
      - {$ref: '#/components/parameters/key'}
    get:
      operationId: getDocument
      tags: [Documents]
      summary: Get a document
      security: [{token: [read-only]}]
      responses:
        '200':
          description: Check `found`.
          headers:
            ETag: {description: The version in quotes; only if it was found., schema: {type: string}}
          content:
            application/json:
              schema: {$ref: '#/components/schemas/KVResult'}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}
    put:
      operationId: putDocument
      tags: [Documents]
      summary: Write a document
      security: [{token: [read-write]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [value]
              properties:
                value: {description: Any JSON of up to 64 KiB.}
                ttlSeconds: {type: integer, minimum: 1, maximum: 3162240000, description: Either this or forever.}
                forever: {type: boolean}
                expect: {$ref: '#/components/schemas/ExpectedVersion'}
                required: {type: boolean}
            example: {value: {owner: worker-1}, ttlSeconds: 60}
      responses:
        '200':
          description: Check `applied`.
          content:
            application/json:
              schema:
                anyOf:
                  - {$ref: '#/components/schemas/KVResult'}
                  - {$ref: '#/components/schemas/KVPreconditionFailed'}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}
    delete:
      operationId: deleteDocument
      tags: [Documents]
      summary: Delete a document
      security: [{token: [read-write]}]
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                expect: {$ref: '#/components/schemas/ExpectedVersion'}
                required: {type: boolean}
            example: {expect: 7}
      responses:
        '200':
          description: Check `applied`.
          content:
            application/json:
              schema:
                anyOf:
                  - {$ref: '#/components/schemas/KVResult'}
                  - {$ref: '#/components/schemas/KVPreconditionFailed'}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}

  /api/v1/locks:
    post:
      operationId: applyLocks
      tags: [Documents]
      summary: Acquire, renew, release or inspect locks and semaphores
      description: The operations are independent of each other. Each renewal returns a new token.
      security: [{token: [read-write]}]
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [operations]
              properties:
                operations: {type: array, maxItems: 64, items: {$ref: '#/components/schemas/LockOperation'}}
            example: {operations: [{op: acquire, name: report, owner: worker-1, ttlSeconds: 30}]}
      responses:
        '200':
          description: One result per operation.
          content:
            application/json:
              schema:
                type: object
                required: [results]
                properties:
                  results: {type: array, items: {$ref: '#/components/schemas/api.LockResult'}}
        '400': {$ref: '#/components/responses/KVBadRequest'}
        default: {$ref: '#/components/responses/KVError'}

  /api/v1/console/overview:
    get:
      operationId: getConsoleOverview
      tags: [Console]
      summary: Get the problems, nodes and sinks of the whole cluster
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
      responses:
        '200':
          description: The overview.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/console.Overview'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/console/queues:
    get:
      operationId: listConsoleQueues
      tags: [Console]
      summary: Search queues
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
        - name: search
          in: query
          description: A part of the name, in any case.
          schema: {type: string}
        - name: sort
          in: query
          description: Amounts sort largest first; `lag` is the lake lag. By default, queues with problems come first.
          schema: {type: string, enum: [name, rate, consumeRate, depth, disk, consumerLag, deadLetters, lakeRecords, lakeBytes, lag, sink, owner]}
        - name: reverse
          in: query
          description: Reverses the order.
          schema: {type: boolean, default: false}
        - name: offset
          in: query
          schema: {type: integer, minimum: 0, default: 0}
        - name: limit
          in: query
          description: 200 at most.
          schema: {type: integer, minimum: 1, default: 25}
      responses:
        '200':
          description: A page.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/console.QueuePage'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/console/queue:
    get:
      operationId: getConsoleQueue
      tags: [Console]
      summary: Get a queue with its groups, its options, its sink and SQL to query it
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
        - {$ref: '#/components/parameters/requiredQueue'}
        - name: sort
          in: query
          description: With consumerLag, up to 1,000 groups of each protocol are compared, instead of 50.
          schema: {type: string, enum: [consumerLag]}
      responses:
        '200':
          description: The queue.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/console.QueueDetail'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/console/group:
    get:
      operationId: getConsoleGroup
      tags: [Console]
      summary: Get a consumer group with a page of its partitions
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
        - {$ref: '#/components/parameters/requiredQueue'}
        - name: group
          in: query
          required: true
          schema: {type: string, minLength: 1}
        - name: kafka
          in: query
          description: Selects the Kafka group with this name.
          schema: {type: boolean, default: false}
        - name: search
          in: query
          description: A part of the partition's name, in any case.
          schema: {type: string}
        - name: sort
          in: query
          description: Numbers sort largest first.
          schema: {type: string, enum: [name, lag, oldest, leased, next, end], default: lag}
        - name: reverse
          in: query
          description: Reverses the order.
          schema: {type: boolean, default: false}
        - name: offset
          in: query
          schema: {type: integer, minimum: 0, maximum: 10000, default: 0}
        - name: limit
          in: query
          description: 200 at most.
          schema: {type: integer, minimum: 1, default: 25}
      responses:
        '200':
          description: The group.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/console.GroupDetail'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/console/history:
    get:
      operationId: getConsoleHistory
      tags: [Console]
      summary: Get recent rates and lag
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
        - {$ref: '#/components/parameters/queueFilter'}
      responses:
        '200':
          description: The time series.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/console.Charts'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/console/windows:
    get:
      operationId: listConsoleWindows
      tags: [Console]
      summary: List recent windows of a queue
      description: Reads the bucket. Only for the tenant of the caller.
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
        - {$ref: '#/components/parameters/requiredQueue'}
        - name: k
          in: query
          description: The newest window to list. By default, the last one.
          schema: {type: integer, minimum: 0}
      responses:
        '200':
          description: Up to ten windows.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/console.WindowList'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        '502': {$ref: '#/components/responses/BucketError'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/console/window:
    get:
      operationId: getConsoleWindow
      tags: [Console]
      summary: Get the manifest and the first records of a window
      description: Reads the bucket. Only for the tenant of the caller.
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
        - {$ref: '#/components/parameters/requiredQueue'}
        - name: k
          in: query
          description: The number of the window. By default, the last one.
          schema: {type: integer, minimum: 0}
      responses:
        '200':
          description: The window.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/console.WindowDetail'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        '502': {$ref: '#/components/responses/BucketError'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/console/messages:
    get:
      operationId: getConsoleMessages
      tags: [Console]
      summary: Browse or search the messages of a queue
      description: >-
        Returns up to 25 messages with their typed columns. Only for the tenant of the caller. The work of a request
        is limited, so a page may be short or empty although more messages match. Only a response without `next` is
        the end.
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/tenant'}
        - {$ref: '#/components/parameters/requiredQueue'}
        - {$ref: '#/components/parameters/partitionFilter'}
        - name: fromOffset
          in: query
          description: The lowest offset to list. It needs `partition`.
          schema: {type: integer, minimum: 0}
        - {$ref: '#/components/parameters/from'}
        - {$ref: '#/components/parameters/to'}
        - name: order
          in: query
          description: Which messages come first.
          schema: {type: string, enum: [newest, oldest], default: newest}
        - name: search
          in: query
          description: >-
            Only messages whose payload contains this text, of at most 2,048 bytes. The search ignores case and
            indentation, and decodes the escapes `\uXXXX`, `\/`, `\"` and `\\`. In a Kafka record, it
            looks at the key, the headers and the value. A message also matches if the text is its whole transaction ID
            or trace ID.
          schema: {type: string, maxLength: 256}
        - name: cursor
          in: query
          description: The value of `next` in the previous response. Keep the other parameters as they were.
          schema: {type: string}
      responses:
        '200':
          description: A page.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.BrowseResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /:
    get:
      operationId: getConsolePage
      tags: [Console]
      summary: Get the page of the console
      security: []
      responses:
        '200':
          description: The page.
          content:
            text/html: {schema: {type: string}}
        '304':
          description: The file still has the ETag in If-None-Match.
        default: {$ref: '#/components/responses/Error'}

  /console/{file}:
    parameters:
      - name: file
        in: path
        required: true
        schema: {type: string}
        example: app.js
    get:
      operationId: getConsoleFile
      tags: [Console]
      summary: Get a static file of the console, or a page of the documentation
      security: []
      parameters:
        - name: q
          in: query
          description: For `search.html`, what to find in the documentation. The first 1,000 bytes and 24 words count.
          schema: {type: string}
      responses:
        '200':
          description: The file.
          content:
            text/html: {schema: {type: string}}
            text/css: {schema: {type: string}}
            text/javascript: {schema: {type: string}}
            text/plain: {schema: {type: string}}
            image/svg+xml: {schema: {type: string}}
        '304':
          description: The file still has the ETag in If-None-Match.
        '400': {$ref: '#/components/responses/BadRequest'}
        '404': {$ref: '#/components/responses/NotFound'}
        default: {$ref: '#/components/responses/Error'}

  /health:
    get:
      operationId: getHealth
      tags: [Node]
      summary: Check whether this node accepts requests
      security: []
      responses:
        '200':
          description: It does. `status` is `healthy` or `storage_full`.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.HealthResponse'}
        '503':
          description: It does not. `status` is `settling` or `stalled`.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.HealthResponse'}
        default: {$ref: '#/components/responses/Error'}

  /livez:
    get:
      operationId: getLiveness
      tags: [Node]
      summary: Check whether the process serves HTTP
      security: []
      responses:
        '200':
          description: It does, with or without a quorum.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.LivenessResponse'}
        default: {$ref: '#/components/responses/Error'}

  /status:
    get:
      operationId: getStatus
      tags: [Node]
      summary: Get the status of the sinks on this node
      description: A tenant sees only its own sink.
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The status.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.StatusResponse'}
        default: {$ref: '#/components/responses/Error'}

  /metrics:
    get:
      operationId: getMetrics
      tags: [Node]
      summary: Get a few metrics as JSON
      description: Needs no token while it is in `JWT_SKIP_PATHS`, as it is by default.
      security: [{operatorToken: [metrics]}]
      responses:
        '200':
          description: The metrics.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.MetricsResponse'}
        default: {$ref: '#/components/responses/Error'}

  /metrics/prometheus:
    get:
      operationId: getPrometheusMetrics
      tags: [Node]
      summary: Get all metrics for Prometheus
      description: >-
        Needs no token while it is in `JWT_SKIP_PATHS`, as it is by default. Without one, it has no
        series that names a tenant, a queue or a group.
      security: [{operatorToken: [metrics]}]
      responses:
        '200':
          description: The text exposition format.
          content:
            text/plain:
              schema: {type: string}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/backup:
    get:
      operationId: getBackup
      tags: [Node]
      summary: Download a backup
      description: It has every write that was acknowledged before the request.
      security: [{operatorToken: [admin]}]
      parameters:
        - name: stale
          in: query
          description: Take what this node has applied, which needs no quorum.
          schema: {type: boolean, default: false}
      responses:
        '200':
          description: What `queen backup` saves. A body that is shorter than its Content-Length is incomplete.
          content:
            application/octet-stream:
              schema: {type: string, format: binary}
        '400': {$ref: '#/components/responses/BadRequest'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/s3/resume:
    post:
      operationId: resumeLake
      tags: [Node]
      summary: Continue after the last window of a lake that is ahead of the broker
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.ResumeRequest'}
            example: {queue: orders, dryRun: true}
      responses:
        '200':
          description: Check `error` of each queue.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.ResumeResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/s3/unregister:
    post:
      operationId: unregisterSink
      tags: [Node]
      summary: End the registration of a sink of the default tenant that is gone for good
      description: >-
        A sink that still runs is rejected. If the lake lacks records of
        the queues, the request needs `abandon`. If `queue` names a paused queue, it acts like `excludeQueue`.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.UnregisterRequest'}
            example: {sink: retired}
      responses:
        '200':
          description: The registrations that are left.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.SinksResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/s3/move:
    post:
      operationId: moveSink
      tags: [Node]
      summary: Move a sink of the default tenant to the lake in the nodes' settings
      description: All running nodes must have the new settings.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.MoveRequest'}
            example: {sink: archive, mode: continue, dryRun: true}
      responses:
        '200':
          description: The two lakes, and the records that stay only in the old one.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.MoveResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/s3/remirror:
    post:
      operationId: remirrorQueue
      tags: [Node]
      summary: Pause a queue, and mirror it again once its part of the lake is empty
      description: The sink deletes nothing.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.RemirrorRequest'}
            example: {sink: archive, queue: clicks, dryRun: true}
      responses:
        '200':
          description: The records that exist only in the lake, and the directories to empty.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.RemirrorResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/recovery/confirm:
    post:
      operationId: confirmCluster
      tags: [Node]
      summary: Say whether a restored or recovered cluster replaces the original, or is a copy
      description: >-
        The same answer can be repeated. Any other request gets 400, and changes nothing, unless the cluster or the
        tenant's sink is unconfirmed. `original-stopped` also gets 400 for 90 s after the original has written its
        roster, if this cluster had begun by then. For a copy, the response comes once the inherited sinks are removed.
        This route resumes no lake:
        `queen cluster confirm --original-stopped` then calls `/api/v1/system/s3/resume` for each sink.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.ConfirmRequest'}
            example: {answer: copy}
      responses:
        '200':
          description: The cluster or the sink is confirmed.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.ConfirmResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/give-up:
    post:
      operationId: giveUpRecords
      tags: [Node]
      summary: Give up the records of a queue that no node can read
      description: Fails if a member cannot be asked for its copy.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.GiveUpRequest'}
            example: {queue: clicks, dryRun: true}
      responses:
        '200':
          description: The records that were given up, or that would be.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.GiveUpResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/s3/acknowledge:
    post:
      operationId: acknowledgeLosses
      tags: [Node]
      summary: Acknowledge a sink's lost records, so that the status no longer reports them
      description: Without `through`, the request only lists the losses.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.AcknowledgeRequest'}
            example: {sink: default, problem: records_lost, through: '2026-01-31T12:00:00.000000Z'}
      responses:
        '200':
          description: What was acknowledged, and the losses that are left.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.AcknowledgeResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/s3/fetch-concurrency:
    put:
      operationId: setFetchConcurrency
      tags: [Node]
      summary: Override QUEEN_S3_FETCH_CONCURRENCY on all nodes, for the sinks of all tenants
      description: The value must be from 1 to 256.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/api.FetchConcurrencyRequest'}
            example: {override: 2}
      responses:
        '200':
          description: The override is stored. Windows that are being written finish with the old value.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.FetchConcurrencyResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}
    delete:
      operationId: clearFetchConcurrency
      tags: [Node]
      summary: Clear the override of QUEEN_S3_FETCH_CONCURRENCY
      security: [{operatorToken: [admin]}]
      responses:
        '200':
          description: There is no override any more, or there was none.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.FetchConcurrencyResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /iceberg/v1/config:
    get:
      operationId: getIcebergConfig
      tags: [Iceberg]
      summary: Get the configuration of the catalog
      security: [{token: [read-only]}]
      responses:
        '200':
          description: The supported endpoints.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.IcebergConfigResponse'}
        default: {$ref: '#/components/responses/IcebergError'}

  /iceberg/v1/namespaces:
    get:
      operationId: listIcebergNamespaces
      tags: [Iceberg]
      summary: List namespaces
      security: [{token: [read-only]}]
      parameters:
        - {name: parent, in: query, schema: {type: string}}
      responses:
        '200':
          description: Only `queen`, which has no children.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.IcebergNamespacesResponse'}
        '400': {$ref: '#/components/responses/IcebergError'}
        '404': {$ref: '#/components/responses/IcebergError'}
        default: {$ref: '#/components/responses/IcebergError'}

  /iceberg/v1/namespaces/{namespace}:
    get:
      operationId: getIcebergNamespace
      tags: [Iceberg]
      summary: Get a namespace
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/icebergNamespace'}
      responses:
        '200':
          description: It has no properties.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.IcebergNamespaceResponse'}
        '400': {$ref: '#/components/responses/IcebergError'}
        '404': {$ref: '#/components/responses/IcebergError'}
        default: {$ref: '#/components/responses/IcebergError'}

  /iceberg/v1/namespaces/{namespace}/tables:
    get:
      operationId: listIcebergTables
      tags: [Iceberg]
      summary: List the published tables
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/icebergNamespace'}
      responses:
        '200':
          description: All tables of the tenant, or of the queues to which the token is limited.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.IcebergTablesResponse'}
        '400': {$ref: '#/components/responses/IcebergError'}
        '404': {$ref: '#/components/responses/IcebergError'}
        default: {$ref: '#/components/responses/IcebergError'}

  /iceberg/v1/namespaces/{namespace}/tables/{table}:
    get:
      operationId: loadIcebergTable
      tags: [Iceberg]
      summary: Get the published version of a table
      security: [{token: [read-only]}]
      parameters:
        - {$ref: '#/components/parameters/icebergNamespace'}
        - {name: table, in: path, required: true, schema: {type: string, minLength: 1}, example: orders}
      responses:
        '200':
          description: Its metadata file, which the node has read from the bucket.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.IcebergTableResponse'}
        '400': {$ref: '#/components/responses/IcebergError'}
        '404': {$ref: '#/components/responses/IcebergError'}
        default: {$ref: '#/components/responses/IcebergError'}

  /api/v1/system/s3/iceberg/drop:
    post:
      operationId: dropIcebergDays
      tags: [Iceberg]
      summary: Drop old days from Iceberg tables, or the table of a deleted queue
      description: It deletes no object, and cannot be undone.
      security: [{operatorToken: [admin]}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/sinkapi.DropRequest'}
            example: {queue: orders, before: '2026-01-31', dryRun: true}
      responses:
        '200':
          description: Check `error` of each table.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/sinkapi.DropResponse'}
        '400': {$ref: '#/components/responses/BadRequest'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/raft/membership:
    get:
      operationId: getMembership
      tags: [Membership]
      summary: Get the members as this node knows them
      security: [{operatorToken: [admin]}]
      responses:
        '200': {$ref: '#/components/responses/Membership'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/raft/membership/learners:
    post:
      operationId: addLearner
      tags: [Membership]
      summary: Add a node without a vote
      description: >-
        A member that responds at the given raft address, and no longer at its old one, gets the new
        addresses and keeps its role. So does a member of which only the HTTP address differs.
      security: [{operatorToken: [admin]}]
      parameters:
        - {$ref: '#/components/parameters/timeoutMs'}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [id, raft, http]
              properties:
                id: {$ref: '#/components/schemas/NodeID'}
                raft: {type: string, description: 'Its raft port as host:port.'}
                http: {type: string, description: 'Its client port as host:port.'}
            example: {id: 4, raft: '10.0.0.4:7400', http: '10.0.0.4:6632'}
      responses:
        '200': {$ref: '#/components/responses/Membership'}
        '400': {$ref: '#/components/responses/MembershipRejected'}
        '409': {$ref: '#/components/responses/MembershipRejected'}
        '504': {$ref: '#/components/responses/MembershipTimeout'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/raft/membership/promote:
    post:
      operationId: promoteLearners
      tags: [Membership]
      summary: Give learners a vote
      security: [{operatorToken: [admin]}]
      parameters:
        - {$ref: '#/components/parameters/timeoutMs'}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [ids]
              properties:
                ids: {type: array, minItems: 1, items: {$ref: '#/components/schemas/NodeID'}}
                force: {type: boolean, description: Also promote a learner that is behind.}
            example: {ids: [4]}
      responses:
        '200': {$ref: '#/components/responses/Membership'}
        '400': {$ref: '#/components/responses/MembershipRejected'}
        '409': {$ref: '#/components/responses/MembershipRejected'}
        '504': {$ref: '#/components/responses/MembershipTimeout'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/raft/membership/voters:
    put:
      operationId: setVoters
      tags: [Membership]
      summary: Set which members vote
      security: [{operatorToken: [admin]}]
      parameters:
        - {$ref: '#/components/parameters/timeoutMs'}
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [voters]
              properties:
                voters: {type: array, minItems: 1, items: {$ref: '#/components/schemas/NodeID'}}
                force: {type: boolean, description: Also promote a learner that is behind.}
            example: {voters: [1, 2, 3]}
      responses:
        '200': {$ref: '#/components/responses/Membership'}
        '400': {$ref: '#/components/responses/MembershipRejected'}
        '409': {$ref: '#/components/responses/MembershipRejected'}
        '504': {$ref: '#/components/responses/MembershipTimeout'}
        default: {$ref: '#/components/responses/Error'}

  /api/v1/system/raft/membership/members/{id}:
    parameters:
      - name: id
        in: path
        required: true
        schema: {$ref: '#/components/schemas/NodeID'}
        example: 4
    delete:
      operationId: removeMember
      tags: [Membership]
      summary: Remove a member
      security: [{operatorToken: [admin]}]
      parameters:
        - {$ref: '#/components/parameters/timeoutMs'}
      responses:
        '200': {$ref: '#/components/responses/Membership'}
        '400': {$ref: '#/components/responses/MembershipRejected'}
        '409': {$ref: '#/components/responses/MembershipRejected'}
        '504': {$ref: '#/components/responses/MembershipTimeout'}
        default: {$ref: '#/components/responses/Error'}

  /api/cp/provision:
    servers: &proxyPort
      - {url: 'http://localhost:6711', description: The proxy port}
    post:
      operationId: provision
      tags: [Control plane]
      summary: Create a tenant, a cluster and a key
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.ProvisionRequest'}
            example: {tenant_slug: acme}
      responses:
        '201':
          description: All three were created.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ProvisionResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/bootstrap:
    servers: *proxyPort
    post:
      operationId: bootstrap
      tags: [Control plane]
      summary: Provision, unless the tenant and the cluster exist
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.ProvisionRequest'}
            example: {tenant_slug: acme}
      responses:
        '200':
          description: Both existed. There is no `key`.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ProvisionResponse'}
        '201':
          description: All three were created.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ProvisionResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/tenants:
    servers: *proxyPort
    get:
      operationId: listTenants
      tags: [Control plane]
      summary: List tenants
      security: [{controlPlaneToken: []}]
      parameters:
        - {$ref: '#/components/parameters/pageAfter'}
        - {$ref: '#/components/parameters/pageLimit'}
      responses:
        '200':
          description: A page of tenants, oldest first.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.TenantList'}
        '400': {$ref: '#/components/responses/Invalid'}
        default: {$ref: '#/components/responses/ControlPlaneError'}
    post:
      operationId: createTenant
      tags: [Control plane]
      summary: Create a tenant
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.TenantRequest'}
            example: {slug: globex, name: Globex}
      responses:
        '201':
          description: The tenant.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.Tenant'}
        '400': {$ref: '#/components/responses/Invalid'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/tenants/{ref}:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    get:
      operationId: getTenant
      tags: [Control plane]
      summary: Get a tenant
      security: [{controlPlaneToken: []}]
      responses:
        '200':
          description: The tenant.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.Tenant'}
        '404': {$ref: '#/components/responses/Unknown'}
        default: {$ref: '#/components/responses/ControlPlaneError'}
    delete:
      operationId: deleteTenant
      tags: [Control plane]
      summary: Delete a purged tenant with its clusters and keys
      security: [{controlPlaneToken: []}]
      parameters:
        - name: force
          in: query
          description: Purge it in the background, if it is not purged yet.
          schema: {type: boolean, default: false}
        - name: abandon
          in: query
          description: Start the purge even if a sink has not mirrored some records, which otherwise gets 409.
          schema: {type: boolean, default: false}
      responses:
        '200':
          description: It was deleted.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.DeleteResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/tenants/{ref}/status:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    put:
      operationId: setTenantStatus
      tags: [Control plane]
      summary: Set the status of a tenant
      description: Any status but `push_blocked`.
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.StatusRequest'}
            example: {status: active}
      responses:
        '200':
          description: The tenant.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.Tenant'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/tenants/{ref}/purge:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    post:
      operationId: purgeTenant
      tags: [Control plane]
      summary: Remove the data of a tenant whose status is deleting
      security: [{controlPlaneToken: []}]
      parameters:
        - name: abandon
          in: query
          description: Start the purge even if a sink has not mirrored some records, which otherwise gets 409.
          schema: {type: boolean, default: false}
      responses:
        '200':
          description: Repeat the request until `done` is true.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.PurgeResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters:
    servers: *proxyPort
    get:
      operationId: listClusters
      tags: [Control plane]
      summary: List clusters
      security: [{controlPlaneToken: []}]
      parameters:
        - {$ref: '#/components/parameters/pageAfter'}
        - {$ref: '#/components/parameters/pageLimit'}
      responses:
        '200':
          description: A page of clusters, oldest first.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ClusterList'}
        '400': {$ref: '#/components/responses/Invalid'}
        default: {$ref: '#/components/responses/ControlPlaneError'}
    post:
      operationId: createCluster
      tags: [Control plane]
      summary: Create a cluster
      description: With `tenant_slug`, a missing tenant is created together with the cluster.
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.ClusterRequest'}
            example: {tenant_slug: acme, slug: acme-staging}
      responses:
        '201':
          description: The cluster.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ClusterInfo'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    get:
      operationId: getCluster
      tags: [Control plane]
      summary: Get a cluster
      security: [{controlPlaneToken: []}]
      responses:
        '200':
          description: The cluster.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ClusterInfo'}
        '404': {$ref: '#/components/responses/Unknown'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}/status:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    put:
      operationId: setClusterStatus
      tags: [Control plane]
      summary: Set the status of a cluster
      description: Any status but `grace`.
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.StatusRequest'}
            example: {status: active}
      responses:
        '200':
          description: The cluster.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ClusterInfo'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}/queues:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    get:
      operationId: listClusterQueues
      tags: [Control plane]
      summary: List the queues of a cluster
      security: [{controlPlaneToken: []}]
      parameters:
        - {$ref: '#/components/parameters/stats'}
      responses:
        '200': {$ref: '#/components/responses/Queues'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}/configure:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    post:
      operationId: configureClusterQueue
      tags: [Control plane]
      summary: Create a queue of a cluster or change its options
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/ConfigureRequest'}
            example: {queue: orders, options: {retentionEnabled: true, retentionSeconds: 604800}}
      responses:
        '200':
          description: The queue with all its options.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/api.ConfigureResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}/quotas:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    put:
      operationId: setClusterQuotas
      tags: [Control plane]
      summary: Replace the quotas of a cluster
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.Quotas'}
            example: {stored_bytes: 10000000000, requests_per_second: 1000}
      responses:
        '200':
          description: The cluster.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.ClusterInfo'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/Conflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}/usage:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    get:
      operationId: getClusterUsage
      tags: [Control plane]
      summary: Get what a cluster stores, and its quotas
      security: [{controlPlaneToken: []}]
      responses:
        '200':
          description: The usage.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.Usage'}
        '404': {$ref: '#/components/responses/Unknown'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}/keys:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    get:
      operationId: listKeys
      tags: [Control plane]
      summary: List the API keys of a cluster
      security: [{controlPlaneToken: []}]
      responses:
        '200':
          description: The keys, without their secrets.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.KeyList'}
        '404': {$ref: '#/components/responses/Unknown'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/clusters/{ref}/s3:
    servers: *proxyPort
    parameters:
      - {$ref: '#/components/parameters/ref'}
    get:
      operationId: getSink
      tags: [Control plane]
      summary: Get the sink of a cluster
      security: [{controlPlaneToken: []}]
      responses:
        '200':
          description: The sink, without its secret key.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.SinkResponse'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}
    put:
      operationId: setSink
      tags: [Control plane]
      summary: Create or replace the sink of a cluster
      description: Settings that drop queues first wait for the records of those queues, as a `DELETE` does.
      security: [{controlPlaneToken: []}]
      parameters:
        - name: abandon
          in: query
          description: Drop queues at once, even if the lake lacks some of their records.
          schema: {type: boolean, default: false}
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/SinkRequest'}
            example:
              endpoint: https://s3.eu-west-1.amazonaws.com
              region: eu-west-1
              bucket: acme-lake
              accessKey: the-access-key
              secretKey: the-secret-key
              queues: '*'
      responses:
        '200':
          description: The sink, without its secret key.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.SinkResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}
    delete:
      operationId: deleteSink
      tags: [Control plane]
      summary: Remove the sink of a cluster
      description: >-
        Flushes the records that were stored before the request, and waits up to 15 s. If some of them
        remain, the answer is 409. Later records appear in `unmirrored`.
      security: [{controlPlaneToken: []}]
      parameters:
        - name: dryRun
          in: query
          description: Only say whether the lake lacks records.
          schema: {type: boolean, default: false}
        - name: abandon
          in: query
          description: Remove the sink at once, even if the lake lacks records.
          schema: {type: boolean, default: false}
      responses:
        '200':
          description: The cluster has no sink, unless this was a dry run. Its bucket is unchanged.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.DeleteSinkResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/keys:
    servers: *proxyPort
    post:
      operationId: createKey
      tags: [Control plane]
      summary: Create an API key
      security: [{controlPlaneToken: []}]
      requestBody:
        required: true
        content:
          application/json:
            schema: {$ref: '#/components/schemas/controlplane.KeyRequest'}
            example: {cluster_id: acme, name: shop, scopes: [produce]}
      responses:
        '201':
          description: The key. `api_key` cannot be shown again.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.CreatedKey'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        '409': {$ref: '#/components/responses/StateConflict'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

  /api/cp/keys/{ref}:
    servers: *proxyPort
    parameters:
      - name: ref
        in: path
        required: true
        description: The ID of the key.
        schema: {type: string, format: uuid}
        example: 01a0fc0e-7100-7000-8000-000000000009
    delete:
      operationId: deleteKey
      tags: [Control plane]
      summary: Delete an API key
      security: [{controlPlaneToken: []}]
      responses:
        '200':
          description: It was deleted.
          content:
            application/json:
              schema: {$ref: '#/components/schemas/controlplane.DeleteResponse'}
        '400': {$ref: '#/components/responses/Invalid'}
        '404': {$ref: '#/components/responses/Unknown'}
        default: {$ref: '#/components/responses/ControlPlaneError'}

components:
  securitySchemes:
    token:
      type: http
      scheme: bearer
      description: >-
        On the client port a JWT, if `JWT_ENABLED` is set; otherwise no token is needed there. On the proxy port an API
        key. Each operation names its access level. Each of `metrics`, `read-only`, `consume`, `read-write` and `admin`
        includes the levels before it, and `read-write` also includes `write-only`.
    operatorToken:
      type: http
      scheme: bearer
      bearerFormat: JWT
      description: Like token, but only on the client port, and not on behalf of a tenant.
    controlPlaneToken:
      type: apiKey
      in: header
      name: X-Queen-Cp-Token
      description: The value of `QUEEN_PROXY_CP_TOKEN`.

  parameters:
    pageAfter:
      name: after
      in: query
      description: The `next` of the previous page.
      schema: {type: string, format: uuid}
    pageLimit:
      name: limit
      in: query
      schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}
    icebergNamespace:
      name: namespace
      in: path
      required: true
      schema: {type: string, minLength: 1}
      example: queen
    queue:
      name: queue
      in: path
      required: true
      schema: {$ref: '#/components/schemas/Name'}
      example: orders
    partition:
      name: partition
      in: path
      required: true
      schema: {$ref: '#/components/schemas/Name'}
      example: cust-1
    group:
      name: group
      in: path
      required: true
      schema: {$ref: '#/components/schemas/Name'}
      example: billing
    protocol:
      name: protocol
      in: query
      description: Which group the name means. By default the Queen group, unless there is only a Kafka group.
      schema: {type: string, enum: [queen, kafka]}
    key:
      name: key
      in: path
      required: true
      description: The rest of the path. Its slashes need not be encoded.
      schema: {$ref: '#/components/schemas/Key'}
      example: nightly
    partitionId:
      name: partitionId
      in: path
      required: true
      description: As a pop returns it, or the UUID that the routes of queues show.
      schema: {type: string}
      example: '3'
    transactionId:
      name: transactionId
      in: path
      required: true
      schema: {type: string}
      example: o-1
    ref:
      name: ref
      in: path
      required: true
      description: The slug or the ID.
      schema: {type: string}
      example: acme
    consumerGroup:
      name: consumerGroup
      in: query
      description: The default group starts with the oldest message.
      schema: {type: string, minLength: 1, default: __QUEUE_MODE__}
    subscriptionMode:
      name: subscriptionMode
      in: query
      description: >-
        Where a group starts, at its first pop. The last two are other names for the first two.
        `DEFAULT_SUBSCRIPTION_MODE` sets the default.
      schema: {type: string, enum: [new, all, new-only, from_beginning], default: all}
    subscriptionFrom:
      name: subscriptionFrom
      in: query
      description: Where a group starts, at its first pop, instead of `subscriptionMode`.
      schema: {anyOf: [{const: now}, {$ref: '#/components/schemas/Time'}]}
    conflation:
      name: conflation
      in: query
      description: At the first pop of a group, whether it gets only the newest message of each partition.
      schema: {type: boolean, default: false}
    batch:
      name: batch
      in: query
      description: The most messages in total; 10000 at most.
      schema: {type: integer, minimum: 1, default: 200}
    partitions:
      name: partitions
      in: query
      description: The most partitions; 64 at most.
      schema: {type: integer, minimum: 0, default: 1}
    autopilot:
      name: autopilot
      in: query
      description: The broker chooses `partitions` unless it is given.
      schema: {type: boolean, default: false}
    raw:
      name: raw
      in: query
      description: Return the whole envelope of a Kafka record as `data`, without the field `kafka`.
      schema: {type: boolean, default: false}
    wait:
      name: wait
      in: query
      description: Wait for messages, until `timeout`.
      schema: {type: boolean, default: false}
    timeout:
      name: timeout
      in: query
      description: In milliseconds; 60000 at most.
      schema: {type: integer, minimum: 0, default: 30000}
    leaseSeconds:
      name: leaseSeconds
      in: query
      description: By default, `leaseTime` of the queue.
      schema: {type: integer, minimum: 0}
    autoAck:
      name: autoAck
      in: query
      description: Complete the messages at once.
      schema: {type: boolean, default: false}
    commitOnDelivery:
      name: commitOnDelivery
      in: query
      description: The same as `autoAck`.
      schema: {type: boolean, default: false}
    frames:
      name: frames
      in: query
      description: Has no effect. The response is always JSON.
      schema: {type: boolean}
    namespace:
      name: namespace
      in: query
      description: Only queues of this namespace, which by default is their name up to the first dot.
      schema: {type: string}
    task:
      name: task
      in: query
      description: Only queues of this task, which by default is the second part of their name.
      schema: {type: string}
    to:
      name: to
      in: query
      description: Only before this time.
      schema: {$ref: '#/components/schemas/Time'}
    offset:
      name: offset
      in: query
      description: How many to skip.
      schema: {type: integer, minimum: 0, maximum: 100000, default: 0}
    stats:
      name: stats
      in: query
      description: Leave out options and message counts, which is faster.
      schema: {type: string, enum: [lanes]}
    deleteMetadata:
      name: deleteMetadata
      in: query
      description: With false, the group stays and starts over.
      schema: {type: boolean, default: true}
    timeoutMs:
      name: timeoutMs
      in: query
      description: How long to wait for the change.
      schema: {type: integer, minimum: 1, maximum: 120000, default: 30000}
    from:
      name: from
      in: query
      description: Only at or after this time.
      schema: {$ref: '#/components/schemas/Time'}
    tenant:
      name: tenant
      in: query
      description: By default, that of the caller. Only an operator may choose another.
      schema: {type: string, format: uuid}
      example: 00000000-0000-0000-0000-000000000001
    requiredQueue:
      name: queue
      in: query
      required: true
      schema: {$ref: '#/components/schemas/Name'}
      example: orders
    queueFilter:
      name: queue
      in: query
      description: Only this queue.
      schema: {type: string}
    partitionFilter:
      name: partition
      in: query
      description: Only this partition.
      schema: {type: string}
    deadLetterId:
      name: id
      in: query
      description: Only the dead letter with this ID.
      schema: {type: string, format: uuid}
    deadLetterUpTo:
      name: upTo
      in: query
      description: Only the dead letter with this ID, and older ones. That dead letter need not exist any more.
      schema: {type: string, format: uuid}
    groupFilter:
      name: consumerGroup
      in: query
      description: Only this group.
      schema: {type: string}

  responses:
    Messages:
      description: The messages. A pop with conflation gets this response even if there are none.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/PopResponse'}
    Acks:
      description: One result per ack. Check `success` of each.
      content:
        application/json:
          schema:
            type: array
            items: {$ref: '#/components/schemas/AckResult'}
          example:
            - {index: 0, transactionId: o-1, success: true, error: null, leaseReleased: true, dlq: false, noop: false}
    Queues:
      description: All queues; with `stats=lanes` in the second form.
      content:
        application/json:
          schema:
            anyOf:
              - {$ref: '#/components/schemas/api.QueueListResponse'}
              - {$ref: '#/components/schemas/api.QueueSummaryResponse'}
    Membership:
      description: The members.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.MembershipResponse'}
    BadRequest:
      description: The request is invalid.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.ErrorResponse'}
          example: {error: 'bad body: bad number at byte 55', code: bad_body}
    IcebergError:
      description: An error, as Iceberg clients expect it.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.IcebergErrorResponse'}
    PopBadRequest:
      description: A parameter is invalid.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.PopErrorResponse'}
    KVBadRequest:
      description: The request is invalid.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.KVErrorResponse'}
    NotFound:
      description: What the request names does not exist.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.ErrorResponse'}
    DeadLetterGone:
      description: There is no such dead letter or partition, or the target queue does not exist and may not be created.
      content:
        application/json:
          schema:
            anyOf:
              - {$ref: '#/components/schemas/api.ReplayResponse'}
              - {$ref: '#/components/schemas/api.ErrorResponse'}
    Conflict:
      description: >-
        `limit_exceeded`, `encryption_required`, `backup_running`, `no_such_group` or `not_mirrored`.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.ErrorResponse'}
    KVConflict:
      description: >-
        `limit_exceeded` or `encryption_required`.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.KVErrorResponse'}
    BucketError:
      description: The bucket cannot be read.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.ErrorResponse'}
    MembershipRejected:
      description: The change is invalid (400) or not possible now (409).
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.MembershipErrorResponse'}
    MembershipTimeout:
      description: The change is not complete, and may still take effect.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/api.MembershipErrorResponse'}
    Invalid:
      description: The request is invalid.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/controlplane.ErrorResponse'}
    Unknown:
      description: >-
        `tenant_unknown`, `cluster_unknown`, `key_unknown`, `s3_unset` or `s3_unavailable`.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/controlplane.ErrorResponse'}
          example: {error: 'no tenant has the slug or ID "acme"', code: tenant_unknown}
    StateConflict:
      description: >-
        `conflict`, `deleting`, `not_deleting`, `not_purged`, `system_tenant` or `encryption_required`.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/controlplane.ErrorResponse'}
    Error:
      description: One of the errors that any operation can return.
      headers:
        Retry-After: {description: Seconds; with 429 and 503., schema: {type: integer}}
      content:
        application/json:
          schema:
            anyOf:
              - {$ref: '#/components/schemas/api.ErrorResponse'}
              - {$ref: '#/components/schemas/api.MembershipErrorResponse'}
              - {$ref: '#/components/schemas/controlplane.ErrorResponse'}
          example: {error: 'this node is overloaded: try again', code: overloaded}
        text/plain:
          schema: {type: string, description: Only for a body above QUEEN_MAX_BODY_BYTES (413).}
    KVError:
      description: One of the errors that any operation can return. Except for denied requests, `error` has the code.
      headers:
        Retry-After: {description: Seconds; with 429 and 503., schema: {type: integer}}
      content:
        application/json:
          schema:
            anyOf:
              - {$ref: '#/components/schemas/api.KVErrorResponse'}
              - {$ref: '#/components/schemas/api.ErrorResponse'}
              - {$ref: '#/components/schemas/controlplane.ErrorResponse'}
        text/plain:
          schema: {type: string, description: Only for a body above QUEEN_MAX_BODY_BYTES (413).}
    TransactionError:
      description: One of the errors that any operation can return. Except for denied requests, `reason` has the code.
      headers:
        Retry-After: {description: Seconds; with 429 and 503., schema: {type: integer}}
      content:
        application/json:
          schema:
            anyOf:
              - {$ref: '#/components/schemas/api.RollbackResponse'}
              - {$ref: '#/components/schemas/api.ErrorResponse'}
              - {$ref: '#/components/schemas/controlplane.ErrorResponse'}
        text/plain:
          schema: {type: string, description: Only for a body above QUEEN_MAX_BODY_BYTES (413).}
    ControlPlaneError:
      description: One of the errors that any operation can return.
      content:
        application/json:
          schema: {$ref: '#/components/schemas/controlplane.ErrorResponse'}

  schemas:
    Name:
      description: >-
        The name of a queue, partition or group. That of a queue and one of the others may have 411 bytes together.
      type: string
      minLength: 1
      maxLength: 411
    Namespace:
      description: The namespace of a document.
      type: string
      pattern: '^[a-z0-9][a-z0-9._-]{0,63}$'
    Key:
      description: The key of a document or a timer. That of a document and its namespace may have 475 bytes together.
      type: string
      minLength: 1
      maxLength: 512
    Slug:
      description: A DNS label that is not a UUID.
      type: string
      pattern: '^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$'
    NodeID:
      type: integer
      minimum: 1
    Payload:
      description: Any JSON, nested up to 10,000 levels. It is returned as it was sent, byte for byte.
    Data:
      description: The payload. For a Kafka record, its JSON value or its decoded value, or null if it has neither.
    KafkaRecord:
      description: >-
        Only for a Kafka record: the fields of its envelope (formats.md 11.1), without `kafka` and `value`. A
        tombstone has null in `data`, and neither `text` nor `valueBase64`.
      type: object
      required: [timestamp]
      properties:
        timestamp: {type: integer, format: int64, description: "The producer's, in milliseconds since the Unix epoch."}
        key: {type: string}
        keyBase64: {type: string}
        headers:
          type: array
          items:
            type: object
            properties:
              name: {type: string}
              nameBase64: {type: string}
              value: {type: string}
              valueBase64: {type: string}
        suffix: {type: string, description: White space after a JSON value.}
        text: {type: string, description: "The value, if it is text other than JSON on one line."}
        valueBase64: {type: string, description: "The value, if it is binary."}
        typed: {type: boolean, description: "`data` was decoded from Avro or Protobuf."}
    Timestamp:
      description: UTC with microseconds, from the clock of the log.
      type: string
      format: date-time
      examples: ['2026-10-02T10:00:01.000000Z']
    Time:
      description: Without a zone it is UTC. A date alone is accepted too, and so is any form that a timestamptz column accepts, such as 2026-10-02 12:00:00+02.
      type: string
      format: date-time
      examples: ['2026-10-02T10:00:00Z']
    TimeOrMillis:
      anyOf:
        - {$ref: '#/components/schemas/Time'}
        - {type: integer, format: int64, description: Milliseconds since the epoch.}
    ExpectedVersion:
      description: The version that the document must have, or 0 if it must not exist.
      type: integer
      minimum: 0
    PushItem:
      type: object
      required: [queue, payload]
      properties:
        queue: {$ref: '#/components/schemas/Name'}
        partition:
          $ref: '#/components/schemas/Name'
          description: The default is `Default`, which means `0` in a Kafka topic that has never used `Default`.
        payload: {$ref: '#/components/schemas/Payload'}
        transactionId:
          type: string
          description: >-
            Within dedupWindowSeconds of the queue, a record with the same id in the same partition is stored only
            once. By default, the message id.
        traceId: {type: string, format: uuid}
    PushResult:
      type: object
      required: [index, message_id, transaction_id, queueName, status, offset]
      properties:
        index: {type: integer, format: int64, minimum: 0}
        message_id: {type: string, format: uuid}
        transaction_id: {type: string}
        queueName: {type: string}
        status: {type: string, enum: [queued, duplicate]}
        offset: {type: integer, format: int64, minimum: 0, description: 'For a duplicate, that of the first.'}
    ReadHistory:
      type: boolean
      default: false
      description: Also read removed records from the lake, for a queue with the option sinkHistoryDays.
    StartOffset:
      type: integer
      format: int64
      minimum: -1
      description: The oldest offset that can be read. With `history`, it is -1 while the node does not know it.
    FetchEntry:
      type: object
      required: [queue]
      properties:
        queue: {$ref: '#/components/schemas/Name'}
        partition:
          $ref: '#/components/schemas/Name'
          description: The default is `Default`, which means `0` in a Kafka topic that has never used `Default`.
        offset: {type: integer, format: int64, minimum: 0, default: 0}
        maxBytes:
          type: integer
          default: 1048576
          description: Limits the payloads; 8 MiB at most. The first record is returned whatever its size.
    FetchResult:
      type: object
      required: [queue, partition, records, highWatermark, logStartOffset]
      properties:
        queue: {type: string}
        partition: {type: string}
        records: {type: array, items: {$ref: '#/components/schemas/Record'}}
        highWatermark: {type: integer, format: int64, minimum: 0, description: The offset of the next record.}
        logStartOffset: {$ref: '#/components/schemas/StartOffset'}
        skippedTo:
          type: integer
          format: int64
          description: Only if the requested offset was given up, is in a gap, or is missing in the history. The next offset that exists.
        error: {type: string, enum: [OFFSET_OUT_OF_RANGE, UNKNOWN_TOPIC_OR_PARTITION]}
    Record:
      type: object
      required: [offset, transactionId, payload, ts]
      properties:
        offset: {type: integer, format: int64, minimum: 0}
        transactionId: {type: string}
        payload: {$ref: '#/components/schemas/Payload'}
        ts: {$ref: '#/components/schemas/Timestamp'}
    OffsetEntry:
      type: object
      required: [queue, timestamp]
      properties:
        queue: {$ref: '#/components/schemas/Name'}
        partition:
          $ref: '#/components/schemas/Name'
          description: The default is `Default`, which means `0` in a Kafka topic that has never used `Default`.
        timestamp: {$ref: '#/components/schemas/TimeOrMillis'}
    OffsetResult:
      description: >-
        `offset` and `ts` are null for a time after the last record.
      type: object
      required: [queue, partition, offset, ts, highWatermark, logStartOffset]
      properties:
        queue: {type: string}
        partition: {type: string}
        offset: {type: [integer, 'null'], format: int64}
        ts: {type: [string, 'null'], format: date-time}
        highWatermark: {type: integer, format: int64, minimum: 0, description: The offset of the next record.}
        logStartOffset: {$ref: '#/components/schemas/StartOffset'}
        error: {type: string, enum: [UNKNOWN_TOPIC_OR_PARTITION]}
    ChangedEntry:
      type: object
      required: [queue]
      properties:
        queue: {$ref: '#/components/schemas/Name'}
        since: {$ref: '#/components/schemas/Time'}
        after: {type: [string, 'null'], description: '`next` of the previous page.'}
        limit: {type: integer, default: 1000, description: 1000 at most.}
    ChangedResult:
      type: object
      required: [queue]
      properties:
        queue: {type: string}
        removedBefore: {$ref: '#/components/schemas/Timestamp'}
        partitions: {type: array, items: {$ref: '#/components/schemas/ChangedPartition'}}
        next: {type: [string, 'null'], description: Null on the last page.}
        error: {type: string, enum: [UNKNOWN_TOPIC_OR_PARTITION, BAD_CURSOR]}
      oneOf: [{required: [partitions, next]}, {required: [error]}]
    ChangedPartition:
      type: object
      required: [name, id, lastOffset, logStart, lastWriteAt]
      properties:
        name: {type: string}
        id: {type: string, format: uuid}
        lastOffset: {type: integer, format: int64}
        logStart: {type: integer, format: int64, minimum: 0}
        gaps:
          type: array
          description: Offsets that contain no record, because the cluster has continued the queue from its lake.
          items:
            type: object
            required: [from, to]
            properties:
              from: {type: integer, format: int64, minimum: 0}
              to: {type: integer, format: int64, description: The first offset after the gap.}
        lastWriteAt: {$ref: '#/components/schemas/Timestamp'}
    ConfigureRequest:
      type: object
      required: [queue]
      properties:
        queue: {$ref: '#/components/schemas/Name'}
        mode:
          type: string
          enum: [merge, replace]
          default: merge
          description: >-
            Whether options that are left out keep their values or get their defaults. Columns and the
            sink's options always stay, and encryption, a hold and the dedup window never get weaker.
        strict:
          type: [boolean, 'null']
          description: >-
            Reject the request if one of its options would have no effect. Only an
            administrator's strict request can turn encryption off.
        namespace: {type: [string, 'null']}
        task: {type: [string, 'null']}
        options: {$ref: '#/components/schemas/QueueOptionsUpdate'}
    PopResponse:
      description: >-
        `partition` and `partitionId` are those of the first message.
      type: object
      required: [success, queue, partition, partitionId, leaseId, consumerGroup, messages, partitionsClaimed]
      properties:
        success: {const: true}
        queue: {type: string}
        partition: {type: string}
        partitionId: {type: string}
        leaseId: {type: string, description: Empty with autoAck.}
        consumerGroup: {type: string}
        messages: {type: array, items: {$ref: '#/components/schemas/Message'}}
        partitionsClaimed: {type: integer, format: int64, minimum: 0}
        conflation: {const: true, description: The group conflates.}
        conflationConflict: {const: true, description: The group does not do what the pop asked for.}
        autopilot:
          type: object
          required: [partitions, batch]
          properties:
            partitions: {type: integer}
            batch: {type: integer}
    Message:
      type: object
      required: [id, transactionId, traceId, data, producerSub, createdAt, queue, partition, partitionId, leaseId,
        consumerGroup, deliveryAttempt, offset]
      properties:
        id: {type: string, format: uuid}
        transactionId: {type: string}
        traceId: {type: [string, 'null'], format: uuid}
        data: {$ref: '#/components/schemas/Data'}
        kafka: {$ref: '#/components/schemas/KafkaRecord'}
        producerSub: {type: [string, 'null'], description: The subject of the token that pushed it.}
        createdAt: {$ref: '#/components/schemas/Timestamp'}
        queue: {type: string}
        partition: {type: string}
        partitionId: {type: string}
        leaseId: {type: string, description: Empty with autoAck.}
        consumerGroup: {type: string}
        deliveryAttempt: {type: integer, minimum: 1}
        offset: {type: integer, format: int64, minimum: 0}
    Ack:
      type: object
      required: [transactionId, partitionId]
      properties:
        transactionId: {type: string, minLength: 1}
        partitionId: {type: string}
        leaseId: {type: string}
        consumerGroup: {type: string, default: __QUEUE_MODE__}
        status: {type: string, enum: [completed, failed, retry, dlq], default: completed}
        error: {type: string, description: 'Stored with a dead letter, up to 4096 bytes.'}
        offset:
          type: integer
          format: int64
          description: Chooses among leased messages with this transactionId. Any other value is ignored.
    AckResult:
      type: object
      required: [index, transactionId, success, error, leaseReleased, dlq, noop]
      properties:
        index: {type: integer, format: int64, minimum: 0}
        transactionId: {type: string}
        success: {type: boolean}
        error: {type: [string, 'null']}
        leaseReleased: {type: boolean}
        dlq: {type: boolean, description: It became a dead letter.}
        noop: {type: boolean, description: It was already acknowledged.}
    PushOperation:
      type: object
      required: [type, items]
      properties:
        type: {const: push}
        items: {type: array, items: {$ref: '#/components/schemas/PushItem'}}
    AckOperation:
      type: object
      required: [type, transactionId, partitionId]
      properties:
        type: {const: ack}
        transactionId: {type: string, minLength: 1}
        partitionId: {type: string}
        leaseId: {type: string}
        consumerGroup: {type: string, default: __QUEUE_MODE__}
        status: {type: string, enum: [completed, failed, retry, dlq], default: completed}
        error: {type: string, description: 'Stored with a dead letter, up to 4096 bytes.'}
        offset:
          type: integer
          format: int64
          description: Chooses among leased messages with this transactionId. Any other value is ignored.
    TransactionResponse:
      type: object
      required: [transactionId, success, results]
      properties:
        transactionId: {type: string, format: uuid}
        success: {const: true}
        results:
          type: array
          description: Acks and pushed items, then KV operations, then timers.
          items:
            anyOf:
              - {$ref: '#/components/schemas/TransactionPushResult'}
              - {$ref: '#/components/schemas/TransactionAckResult'}
              - {$ref: '#/components/schemas/TransactionKVResult'}
              - {$ref: '#/components/schemas/TransactionTimerResult'}
    TransactionPushResult:
      type: object
      required: [index, type, success, transactionId, messageId, queueName]
      properties:
        index: {type: integer, format: int64, minimum: 0}
        type: {const: push}
        success: {const: true}
        transactionId: {type: string}
        messageId: {type: string, format: uuid}
        queueName: {type: string}
        duplicate: {const: true}
    TransactionAckResult:
      type: object
      required: [index, type, success, transactionId, error, dlq]
      properties:
        index: {type: integer, format: int64, minimum: 0}
        type: {const: ack}
        success: {const: true}
        transactionId: {type: string}
        error: {type: 'null'}
        dlq: {type: boolean}
    TransactionKVResult:
      allOf: [{$ref: '#/components/schemas/KVResult'}]
      type: object
      required: [type, opIndex]
      properties:
        type: {const: kv}
        opIndex: {type: integer, format: int64, minimum: 0}
    TransactionTimerResult:
      allOf: [{$ref: '#/components/schemas/api.TimerResult'}]
      type: object
      required: [index, type]
      properties:
        index: {type: integer, format: int64, minimum: 0}
        type: {const: timer}
    SeekRequest:
      description: >-
        Either `timestamp` or `toEnd`. No body or an empty object means the end. The time must not
        be more than 60 s in the future.
      type: object
      additionalProperties: false
      properties:
        timestamp: {$ref: '#/components/schemas/TimeOrMillis'}
        toEnd: {type: boolean}
        dryRun: {type: boolean, description: 'Only count what the seek would skip and repeat.'}
    ReplayRequest:
      description: Where to push the message, and for whom. By default, where it was, for the group that failed.
      type: object
      properties:
        queue: {$ref: '#/components/schemas/Name'}
        partition: {$ref: '#/components/schemas/Name'}
        groupOnly:
          type: boolean
          description: >-
            Whether the other HTTP consumer groups skip the message. Kafka's consumers, fetches and the lake always
            get it. The default is `true` for a replay into the same queue, and `false` for another queue.
    TimerOperation:
      type: object
      required: [op, queue, timerKey]
      properties:
        op: {type: string, enum: [schedule, reschedule, cancel]}
        queue: {$ref: '#/components/schemas/Name'}
        timerKey: {$ref: '#/components/schemas/Key'}
        partition:
          $ref: '#/components/schemas/Name'
          description: The default is `Default`, which means `0` in a Kafka topic that has never used `Default`.
        txn: {type: string, maxLength: 512, description: The transaction id of its message.}
        delayMs: {type: integer, format: int64, description: At most a hundred years.}
        payload: {type: string, format: byte, description: Base64 of up to 1 MiB of JSON.}
        payloadZstd: {type: boolean, description: The JSON is compressed with zstd.}
      anyOf: [{required: [delayMs, payload]}, {properties: {op: {const: cancel}}}]
    KVOperation:
      description: >-
        `put`, `putIfAbsent` and `incr` need either `ttlSeconds` or `forever`.
      type: object
      required: [op, ns]
      properties:
        op: {type: string, enum: [get, getMany, getPrefix, put, putIfAbsent, incr, delete, check]}
        ns: {$ref: '#/components/schemas/Namespace'}
        key: {$ref: '#/components/schemas/Key'}
        keys: {type: array, maxItems: 1024, items: {$ref: '#/components/schemas/Key'}}
        prefix: {type: string, minLength: 1}
        after: {type: string, description: 'For getPrefix: `nextAfter` of the previous page.'}
        limit: {type: integer, default: 100, description: For getPrefix; 1000 at most.}
        keysOnly: {type: boolean, description: For getPrefix.}
        value: {description: Any JSON of up to 64 KiB.}
        ttlSeconds: {type: integer, minimum: 1, maximum: 3162240000, description: Either this or forever.}
        forever: {type: boolean}
        delta: {type: integer, format: int64}
        min: {type: integer, format: int64, description: For incr.}
        max: {type: integer, format: int64, description: For incr.}
        expect: {$ref: '#/components/schemas/ExpectedVersion'}
        required: {type: boolean, description: 'If this operation is not applied, no other is.'}
      anyOf:
        - {properties: {op: {enum: [get, delete]}}, required: [key]}
        - {properties: {op: {const: check}}, required: [key, expect]}
        - {properties: {op: {const: getMany}}, required: [keys]}
        - {properties: {op: {const: getPrefix}}, required: [prefix]}
        - {properties: {op: {enum: [put, putIfAbsent]}}, required: [key, value]}
        - {properties: {op: {const: incr}}, required: [key, delta]}
    KVResults:
      type: object
      required: [results]
      properties:
        results: {type: array, items: {$ref: '#/components/schemas/KVResult'}}
    KVResult:
      description: An operation that was not applied has a `reason`, and the current `value` and `version`.
      type: object
      required: [index, op]
      properties:
        index: {type: integer, format: int64, minimum: 0}
        op: {type: string, enum: [get, getMany, getPrefix, put, putIfAbsent, incr, delete, check]}
        found: {type: boolean}
        applied: {type: boolean}
        reason: {$ref: '#/components/schemas/KVReason'}
        key: {type: string}
        value: {}
        version: {type: integer, minimum: 0}
        expiresAt: {type: [string, 'null'], format: date-time}
        updatedAt: {type: string, format: date-time}
        rows: {type: array, items: {$ref: '#/components/schemas/Document'}}
        missing: {type: array, items: {type: string}}
        truncated: {type: boolean}
        nextAfter: {type: [string, 'null']}
      anyOf:
        - {properties: {op: {const: get}, found: {const: false}}, required: [found, key]}
        - {properties: {op: {const: get}}, required: [found, key, value, version, expiresAt, updatedAt]}
        - {properties: {op: {const: getMany}}, required: [rows, missing, truncated]}
        - {properties: {op: {const: getPrefix}}, required: [rows, truncated, nextAfter]}
        - {properties: {op: {enum: [put, putIfAbsent, incr, delete, check]}}, required: [applied, key, value, version]}
    Document:
      description: With `keysOnly`, it has no `value`.
      type: object
      required: [key, version, expiresAt, updatedAt]
      properties:
        key: {type: string}
        value: {}
        version: {type: integer, minimum: 0}
        expiresAt: {type: [string, 'null'], format: date-time}
        updatedAt: {type: string, format: date-time}
    KVReason:
      description: >-
        Why an operation was not applied. The last two are for the bounds of `incr`, and a value that is no integer.
      type: string
      enum: [exists, absent, version, limit, type]
    KVPreconditionFailed:
      type: object
      required: [ok, reason, failedIndex, kvReason, version, value]
      properties:
        ok: {const: false}
        reason: {const: kv_precondition}
        failedIndex: {type: integer, format: int64, minimum: 0}
        kvReason: {$ref: '#/components/schemas/KVReason'}
        version: {type: integer, minimum: 0}
        value: {}
    LockOperation:
      type: object
      required: [op, name]
      properties:
        op: {type: string, enum: [acquire, renew, release, get]}
        name: {type: string, maxLength: 256, pattern: '^[^#\x00-\x1f\x7f-\x9f]+$'}
        owner: {type: string, maxLength: 256, description: 'With it, a call can be repeated.'}
        ttlSeconds: {type: integer, minimum: 1, maximum: 3162240000}
        limit: {type: integer, minimum: 1, maximum: 1024, default: 1, description: The slots of a semaphore.}
        slot: {type: integer, minimum: 0, maximum: 1023, default: 0}
        token: {type: integer, format: int64, minimum: 1}
      anyOf:
        - {properties: {op: {const: acquire}}, required: [ttlSeconds]}
        - {properties: {op: {const: renew}}, required: [ttlSeconds, token]}
        - {properties: {op: {const: release}}, required: [token]}
        - {properties: {op: {const: get}}}

    # `make generate` derives the rest from the Go types (internal/openapi). Do not edit it.
    QueueOptions:
      type: object
      required:
        - completedRetentionSeconds
        - deadLetterQueue
        - deadLetterRetentionSeconds
        - dedupWindowSeconds
        - delayedProcessing
        - deliveryLimit
        - dlqAfterMaxRetries
        - encryptionEnabled
        - groupIdleSeconds
        - leaseTime
        - maxSize
        - maxWaitTimeSeconds
        - minPopWaitTime
        - namespace
        - priority
        - removeEmptyPartitions
        - retentionBytes
        - retentionEnabled
        - retentionSeconds
        - retentionSinkHold
        - retryDelay
        - retryDelayMax
        - retryLimit
        - task
        - ttl
        - windowBuffer
      properties:
        columns:
          description: A column leaves only by droppedColumns. Absent if empty.
          type: array
          items:
            type: object
            required: [name, type]
            properties:
              from: {$ref: '#/components/schemas/sinkapi.Root'}
              name: {type: string}
              path: {description: 'By default, only the name.', type: array, items: {type: string}}
              type: {$ref: '#/components/schemas/sinkapi.ColumnType'}
              unit: {$ref: '#/components/schemas/sinkapi.TimeUnit'}
        completedRetentionSeconds: {type: integer, format: int64, default: 0}
        deadLetterQueue: {type: boolean, default: true}
        deadLetterRetentionSeconds: {type: integer, format: int64, minimum: 0, default: 0}
        dedupWindowSeconds: {type: integer, format: int64, minimum: 0, default: 3600}
        delayedProcessing: {type: integer, format: int64, default: 0}
        deliveryLimit: {type: integer, format: int64, minimum: 0, maximum: 2147483647, default: 0}
        dlqAfterMaxRetries: {type: boolean, default: true}
        droppedColumns:
          description: A request adds its entries to the list, and removes these columns from the queue. Only an administrator may do that. Absent if empty.
          type: array
          items:
            type: object
            required: [name, type]
            properties:
              from: {$ref: '#/components/schemas/sinkapi.Root'}
              name: {type: string}
              path: {description: 'By default, only the name.', type: array, items: {type: string}}
              type: {$ref: '#/components/schemas/sinkapi.ColumnType'}
              unit: {$ref: '#/components/schemas/sinkapi.TimeUnit'}
        encryptionEnabled: {type: boolean, default: false}
        groupIdleSeconds: {type: integer, format: int64, minimum: 0, default: 0}
        leaseTime: {type: integer, format: int64, default: 300}
        maxSize:
          description: Stored, but has no effect.
          type: integer
          format: int64
          default: 0
        maxWaitTimeSeconds: {type: integer, format: int64, default: 0}
        minPopWaitTime:
          description: Stored, but has no effect.
          type: integer
          format: int64
          minimum: 0
          maximum: 60000
          default: 0
        namespace: {type: string}
        priority:
          description: Stored, but has no effect.
          type: integer
          format: int64
          default: 0
        removeEmptyPartitions: {type: boolean, default: false}
        retentionBytes: {type: integer, format: int64, minimum: 0, default: 0}
        retentionEnabled: {type: boolean, default: false}
        retentionSeconds: {type: integer, format: int64, default: 0}
        retentionSinkHold: {type: string, default: ""}
        retentionSinkHoldMaxSeconds:
          description: Limits how long retention waits for a sink. Absent if not set, which means no limit.
          type: integer
          format: int64
          minimum: 60
          maximum: 31536000
        retryDelay:
          description: Responses show 1000 if the option is not set, although no delay applies then.
          type: integer
          format: int64
          default: 0
        retryDelayMax: {type: integer, format: int64, minimum: 0, default: 0}
        retryLimit: {type: integer, format: int64, default: 3}
        sinkAutoColumns:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: boolean
        sinkEnabled:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: boolean
        sinkFormat:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: string
        sinkHistoryDays:
          description: For how many days fetches can read removed records from the lake. Only an administrator may change it. Absent if not set.
          type: integer
          format: int64
          minimum: 1
          maximum: 10000
        sinkMaxWindowMs:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: integer
          format: int64
          minimum: 100
          maximum: 86400000
        sinkTableDays:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: integer
          format: int64
          minimum: 1
          maximum: 10000
        task: {type: string}
        ttl:
          description: Stored, but has no effect.
          type: integer
          format: int64
          default: 3600
        windowBuffer: {type: integer, format: int64, default: 0}
    QueueOptionsUpdate:
      description: Null resets an option to its default.
      type: object
      properties:
        columns:
          description: A column leaves only by droppedColumns. Absent if empty.
          type: [array, "null"]
          items:
            type: object
            required: [name, type]
            properties:
              from: {$ref: '#/components/schemas/sinkapi.Root'}
              name: {type: string}
              path: {description: 'By default, only the name.', type: array, items: {type: string}}
              type: {$ref: '#/components/schemas/sinkapi.ColumnType'}
              unit: {$ref: '#/components/schemas/sinkapi.TimeUnit'}
        completedRetentionSeconds: {type: [integer, "null"], format: int64, default: 0}
        deadLetterQueue: {type: [boolean, "null"], default: true}
        deadLetterRetentionSeconds: {type: [integer, "null"], format: int64, minimum: 0, default: 0}
        dedupWindowSeconds: {type: [integer, "null"], format: int64, minimum: 0, default: 3600}
        delayedProcessing: {type: [integer, "null"], format: int64, default: 0}
        deliveryLimit:
          type: [integer, "null"]
          format: int64
          minimum: 0
          maximum: 2147483647
          default: 0
        dlqAfterMaxRetries: {type: [boolean, "null"], default: true}
        droppedColumns:
          description: A request adds its entries to the list, and removes these columns from the queue. Only an administrator may do that. Absent if empty.
          type: [array, "null"]
          items:
            type: object
            required: [name, type]
            properties:
              from: {$ref: '#/components/schemas/sinkapi.Root'}
              name: {type: string}
              path: {description: 'By default, only the name.', type: array, items: {type: string}}
              type: {$ref: '#/components/schemas/sinkapi.ColumnType'}
              unit: {$ref: '#/components/schemas/sinkapi.TimeUnit'}
        encryptionEnabled: {type: [boolean, "null"], default: false}
        groupIdleSeconds: {type: [integer, "null"], format: int64, minimum: 0, default: 0}
        leaseTime: {type: [integer, "null"], format: int64, default: 300}
        maxSize:
          description: Stored, but has no effect.
          type: [integer, "null"]
          format: int64
          default: 0
        maxWaitTimeSeconds: {type: [integer, "null"], format: int64, default: 0}
        minPopWaitTime:
          description: Stored, but has no effect.
          type: [integer, "null"]
          format: int64
          minimum: 0
          maximum: 60000
          default: 0
        namespace: {type: [string, "null"]}
        priority:
          description: Stored, but has no effect.
          type: [integer, "null"]
          format: int64
          default: 0
        removeEmptyPartitions: {type: [boolean, "null"], default: false}
        retentionBytes: {type: [integer, "null"], format: int64, minimum: 0, default: 0}
        retentionEnabled: {type: [boolean, "null"], default: false}
        retentionSeconds: {type: [integer, "null"], format: int64, default: 0}
        retentionSinkHold: {type: [string, "null"], default: ""}
        retentionSinkHoldMaxSeconds:
          description: Limits how long retention waits for a sink. Absent if not set, which means no limit.
          type: [integer, "null"]
          format: int64
          minimum: 60
          maximum: 31536000
        retryDelay:
          description: Responses show 1000 if the option is not set, although no delay applies then.
          type: [integer, "null"]
          format: int64
          default: 0
        retryDelayMax: {type: [integer, "null"], format: int64, minimum: 0, default: 0}
        retryLimit: {type: [integer, "null"], format: int64, default: 3}
        sinkAutoColumns:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: [boolean, "null"]
        sinkEnabled:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: [boolean, "null"]
        sinkFormat:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: [string, "null"]
        sinkHistoryDays:
          description: For how many days fetches can read removed records from the lake. Only an administrator may change it. Absent if not set.
          type: [integer, "null"]
          format: int64
          minimum: 1
          maximum: 10000
        sinkMaxWindowMs:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: [integer, "null"]
          format: int64
          minimum: 100
          maximum: 86400000
        sinkTableDays:
          description: Overrides the settings of the sink. Only an administrator may change it. Absent if not set.
          type: [integer, "null"]
          format: int64
          minimum: 1
          maximum: 10000
        task: {type: [string, "null"]}
        ttl:
          description: Stored, but has no effect.
          type: [integer, "null"]
          format: int64
          default: 3600
        windowBuffer: {type: [integer, "null"], format: int64, default: 0}
    SinkRequest:
      description: The per-sink settings. Each may also be a string, as in the environment, or null.
      type: object
      properties:
        accessKey: {description: As QUEEN_S3_ACCESS_KEY., type: [string, "null"]}
        align: {description: As QUEEN_S3_ALIGN. The default is "hour"., type: [string, "null"]}
        autoColumns:
          description: As QUEEN_S3_AUTO_COLUMNS. The default is "false".
          type: [boolean, string, "null"]
        bucket: {description: As QUEEN_S3_BUCKET., type: [string, "null"]}
        compression:
          description: As QUEEN_S3_COMPRESSION. The default is "zstd".
          type: [string, "null"]
        compressionLevel:
          description: As QUEEN_S3_COMPRESSION_LEVEL. The default is "0".
          type: [integer, string, "null"]
        enabled: {type: boolean, default: true}
        endpoint: {description: As QUEEN_S3_ENDPOINT., type: [string, "null"]}
        format: {description: As QUEEN_S3_FORMAT. The default is "jsonl"., type: [string, "null"]}
        hourMarkers:
          description: As QUEEN_S3_HOUR_MARKERS. The default is "false".
          type: [boolean, string, "null"]
        iceberg:
          description: As QUEEN_S3_ICEBERG. The default is "false".
          type: [boolean, string, "null"]
        icebergIntervalMs:
          description: As QUEEN_S3_ICEBERG_INTERVAL_MS. The default is "60000".
          type: [integer, string, "null"]
        icebergSnapshotHours:
          description: As QUEEN_S3_ICEBERG_SNAPSHOT_HOURS. The default is "24".
          type: [integer, string, "null"]
        layout: {description: As QUEEN_S3_LAYOUT. The default is "merged"., type: [string, "null"]}
        maxWindowMs:
          description: As QUEEN_S3_MAX_WINDOW_MS. The default is "300000".
          type: [integer, string, "null"]
        parquetCodec:
          description: As QUEEN_S3_PARQUET_CODEC. The default is "zstd".
          type: [string, "null"]
        pathStyle:
          description: As QUEEN_S3_PATH_STYLE. The default is "false".
          type: [boolean, string, "null"]
        prefix: {description: As QUEEN_S3_PREFIX. The default is "queen"., type: [string, "null"]}
        queues:
          description: As QUEEN_S3_QUEUES.
          type: [array, string, "null"]
          items: {type: string}
        region: {description: As QUEEN_S3_REGION., type: [string, "null"]}
        secretKey: {description: Leave it out to keep the stored one., type: string}
        sink: {description: As QUEEN_S3_SINK. The default is "default"., type: [string, "null"]}
        sse: {description: As QUEEN_S3_SSE., type: [string, "null"]}
        sseKmsKeyId: {description: As QUEEN_S3_SSE_KMS_KEY_ID., type: [string, "null"]}
        start: {description: As QUEEN_S3_START. The default is "earliest"., type: [string, "null"]}
        targetMb:
          description: As QUEEN_S3_TARGET_MB. The default is "128".
          type: [integer, string, "null"]
    SinkSettings:
      description: The per-sink settings. Each may also be a string, as in the environment, or null.
      type: object
      properties:
        accessKey: {description: As QUEEN_S3_ACCESS_KEY., type: [string, "null"]}
        align: {description: As QUEEN_S3_ALIGN. The default is "hour"., type: [string, "null"]}
        autoColumns:
          description: As QUEEN_S3_AUTO_COLUMNS. The default is "false".
          type: [boolean, string, "null"]
        bucket: {description: As QUEEN_S3_BUCKET., type: [string, "null"]}
        compression:
          description: As QUEEN_S3_COMPRESSION. The default is "zstd".
          type: [string, "null"]
        compressionLevel:
          description: As QUEEN_S3_COMPRESSION_LEVEL. The default is "0".
          type: [integer, string, "null"]
        endpoint: {description: As QUEEN_S3_ENDPOINT., type: [string, "null"]}
        format: {description: As QUEEN_S3_FORMAT. The default is "jsonl"., type: [string, "null"]}
        hourMarkers:
          description: As QUEEN_S3_HOUR_MARKERS. The default is "false".
          type: [boolean, string, "null"]
        iceberg:
          description: As QUEEN_S3_ICEBERG. The default is "false".
          type: [boolean, string, "null"]
        icebergIntervalMs:
          description: As QUEEN_S3_ICEBERG_INTERVAL_MS. The default is "60000".
          type: [integer, string, "null"]
        icebergSnapshotHours:
          description: As QUEEN_S3_ICEBERG_SNAPSHOT_HOURS. The default is "24".
          type: [integer, string, "null"]
        layout: {description: As QUEEN_S3_LAYOUT. The default is "merged"., type: [string, "null"]}
        maxWindowMs:
          description: As QUEEN_S3_MAX_WINDOW_MS. The default is "300000".
          type: [integer, string, "null"]
        parquetCodec:
          description: As QUEEN_S3_PARQUET_CODEC. The default is "zstd".
          type: [string, "null"]
        pathStyle:
          description: As QUEEN_S3_PATH_STYLE. The default is "false".
          type: [boolean, string, "null"]
        prefix: {description: As QUEEN_S3_PREFIX. The default is "queen"., type: [string, "null"]}
        queues:
          description: As QUEEN_S3_QUEUES.
          type: [array, string, "null"]
          items: {type: string}
        region: {description: As QUEEN_S3_REGION., type: [string, "null"]}
        sink: {description: As QUEEN_S3_SINK. The default is "default"., type: [string, "null"]}
        sse: {description: As QUEEN_S3_SSE., type: [string, "null"]}
        sseKmsKeyId: {description: As QUEEN_S3_SSE_KMS_KEY_ID., type: [string, "null"]}
        start: {description: As QUEEN_S3_START. The default is "earliest"., type: [string, "null"]}
        targetMb:
          description: As QUEEN_S3_TARGET_MB. The default is "128".
          type: [integer, string, "null"]
    api.AppendPlace:
      description: AppendPlace is the place of a message among the records that one push sent to its partition.
      type: object
      required: [seq, frameIdx]
      properties:
        frameIdx: {type: integer, format: int64}
        seq:
          description: offset of the first record that the push sent to the partition
          type: integer
          format: int64
    api.ApplyStatus:
      description: ApplyStatus reports whether the state machine has failed.
      type: object
      required: [failure, skipped]
      properties:
        failure: {type: [string, "null"]}
        skipped:
          description: 'always empty: a node stops rather than skip an entry'
          type: array
          items: {type: integer, minimum: 0}
    api.Backlog:
      description: Backlog is the oldest message of a queue that some group has not completed. completedRetentionSeconds removes neither this message nor any later message.
      type: object
      required: [group, partition, since]
      properties: {group: {type: string}, partition: {type: string}, since: {type: string}}
    api.BrowseResponse:
      description: BrowseResponse is the body of GET /api/v1/console/messages.
      type: object
      required: [columns, messages, examined, unreadable]
      properties:
        columns:
          description: the typed columns that the sink would write now
          type: array
          items: {$ref: '#/components/schemas/sinkapi.Column'}
        deadLettersPartial:
          description: DeadLettersPartial means that the queue has too many dead letters to find those of all the messages.
          type: boolean
        examined:
          description: Examined is the number of messages that this request has listed, or has read and found not to match.
          type: integer
        examinedTo:
          description: ExaminedTo is the timestamp of the last of the examined messages.
          type: string
        messages: {type: array, items: {$ref: '#/components/schemas/api.BrowsedMessage'}}
        next:
          description: Next is the cursor that continues the list. It is left out only at the end of the range.
          type: string
        removedBefore:
          description: RemovedBefore is set if retention has removed a part of the rest of the range. The queue has no messages before RemovedBefore.
          type: string
        removedBelow:
          description: RemovedBelow is set if retention has removed fromOffset. The partition has no lower offset than RemovedBelow.
          type: integer
          format: int64
        unreadable:
          description: Unreadable is the number of messages that this request has passed over, because an operator has given them up.
          type: integer
    api.BrowsedLetter:
      description: BrowsedLetter names a dead letter.
      type: object
      required: [id, group]
      properties: {group: {type: string}, id: {type: string}}
    api.BrowsedMessage:
      description: BrowsedMessage is a message in the console's browser.
      type: object
      required:
        - partition
        - offset
        - createdAt
        - transactionId
        - status
        - waitingFor
        - passedBy
        - payload
        - truncated
        - values
      properties:
        createdAt: {type: string}
        deadLetters:
          description: DeadLetters has up to 5 dead letters of the message, newest first.
          type: array
          items: {$ref: '#/components/schemas/api.BrowsedLetter'}
        offset: {type: integer, format: int64}
        partition: {type: string}
        passedBy:
          $ref: '#/components/schemas/api.GroupNames'
          description: without the groups that have a dead letter of the message
        payload:
          description: Payload is the JSON text of the payload as a string, so that no parser rounds its numbers.
          type: string
        producerSub: {description: shortened like TransactionID, type: string}
        status: {description: 'as in MessageInfo, or "stored" without a group', type: string}
        traceId: {type: string}
        transactionId: {description: 'after 256 bytes, an ellipsis replaces the rest', type: string}
        truncated: {description: Payload has only the first 8 KiB, type: boolean}
        values:
          description: one for each column
          type: array
          items: {$ref: '#/components/schemas/api.ColumnValue'}
        waitingFor: {$ref: '#/components/schemas/api.GroupNames'}
    api.CPUUsage:
      description: CPUUsage is the CPU time of the process, in microseconds.
      type: object
      required: [user, system]
      properties: {system: {type: integer, format: int64}, user: {type: integer, format: int64}}
    api.ColumnValue:
      description: ColumnValue is what a typed column holds for one message.
      type: object
      required: [text]
      properties:
        mismatch: {description: the column is NULL because the value does not fit, type: boolean}
        text:
          description: Text is null for NULL. An ellipsis ends a string after 256 bytes, or after 64 with 256 columns.
          type: [string, "null"]
    api.ConfigureResponse:
      description: ConfigureResponse is the body of POST /api/v1/configure.
      type: object
      required: [configured, queueId, partitionId, queue, namespace, task, storage, options]
      properties:
        configured: {type: boolean}
        namespace: {type: string}
        options: {$ref: '#/components/schemas/QueueOptions'}
        partitionId: {description: always null, type: [string, "null"]}
        queue: {type: string}
        queueId: {type: string}
        storage: {type: string}
        task: {type: string}
        warnings:
          description: Warnings describe the options that are unknown, or do not do what they say.
          type: array
          items: {type: string}
    api.ConsumerMode:
      description: ConsumerMode says how the queues of a list of messages are consumed.
      type: object
      required: [hasQueueMode, busGroupsCount, type]
      properties:
        busGroupsCount: {description: named groups; a group counts once for each queue, type: integer}
        hasQueueMode: {description: some consumer pops without naming a group, type: boolean}
        type:
          description: Type is "queue" if consumers pop only without a group, "bus" if they pop only in named groups, "hybrid" if they do both, and otherwise "none".
          type: string
    api.Counter:
      description: Counter is a total since startup and its average per second.
      type: object
      required: [total, rate]
      properties: {rate: {type: number}, total: {type: integer, format: int64}}
    api.CursorStats:
      description: CursorStats is the progress of a partition's consumers.
      type: object
      required: [totalConsumed, batchesConsumed]
      properties:
        batchesConsumed: {type: integer, format: int64}
        totalConsumed: {type: integer, format: int64}
    api.DeadLetterInfo:
      description: DeadLetterInfo describes a dead letter. The JSON object also has "data" and "kafka" as in a pop, and the stored payload in "payload".
      type: object
      required:
        - id
        - queue
        - partition
        - partitionId
        - createdAt
        - consumerGroup
        - offset
        - messageId
        - transactionId
        - errorMessage
        - retryCount
        - failedAt
        - data
        - payload
      properties:
        consumerGroup: {type: string}
        createdAt: {description: same as FailedAt, type: string}
        data: {$ref: '#/components/schemas/Data'}
        errorMessage: {type: string}
        failedAt: {type: string}
        groupDeleted: {description: the queue no longer has ConsumerGroup, type: boolean}
        id: {type: string}
        kafka: {$ref: '#/components/schemas/KafkaRecord'}
        messageId: {type: string}
        offset: {type: integer, format: int64}
        partition: {type: string}
        partitionId: {type: string}
        payload: {$ref: '#/components/schemas/Payload'}
        queue: {type: string}
        retryCount: {type: integer}
        transactionId: {type: string}
    api.DeleteGroupResponse:
      description: DeleteGroupResponse is the body of the routes that delete a group.
      type: object
      required: [success, consumerGroup, queueName, deletedPartitions, metadataDeleted, queues]
      properties:
        alsoKafkaGroup:
          description: AlsoKafkaGroup says that a Kafka group has the same name. That group was not changed.
          type: boolean
        consumerGroup: {type: string}
        deletedPartitions: {type: integer}
        metadataDeleted: {type: boolean}
        queueName: {type: [string, "null"]}
        queues:
          description: empty if there was no such group
          type: array
          items: {type: string}
        success: {type: boolean}
    api.DeleteLettersResponse:
      description: DeleteLettersResponse is the body of the routes that delete dead letters.
      type: object
      required: [success, queue, consumerGroup, deleted]
      properties:
        consumerGroup: {type: [string, "null"]}
        deleted: {type: integer}
        queue: {type: string}
        success: {type: boolean}
        transactionId: {description: if the request named a message, type: string}
    api.DeleteQueueResponse:
      description: DeleteQueueResponse is the body of DELETE /api/v1/resources/queues/:queue.
      type: object
      required: [deleted, existed, queue]
      properties:
        deleted: {type: boolean}
        existed: {type: boolean}
        hasLake:
          description: HasLake means that a sink has committed a window of this name. Its objects stay in the bucket.
          type: boolean
        lost:
          description: Lost counts the records that were not mirrored. The lake lists them too, unless the queue was paused.
          type: array
          items: {$ref: '#/components/schemas/api.SinkRecords'}
        message: {type: string}
        pending:
          description: Pending counts the records of a window that is still being written. The records are kept until the window is committed.
          type: array
          items: {$ref: '#/components/schemas/api.SinkRecords'}
        queue: {type: string}
    api.DepthResponse:
      description: DepthResponse is the body of GET /api/v1/resources/queues/:queue/depth. Pending counts all messages that are not completed. Of these messages, Processing counts those that are leased, and Ready counts those that can be popped now.
      type: object
      required:
        - queue
        - group
        - partitions
        - pending
        - processing
        - ready
        - partitionsPending
        - partitionsReady
        - conflation
        - effectivePending
        - effectiveReady
        - oldestUncompleted
      properties:
        conflation: {type: boolean}
        effectivePending:
          description: EffectivePending equals Pending, except that with conflation each partition counts at most one message.
          type: integer
          format: int64
        effectiveReady: {type: integer, format: int64}
        group: {description: null if the queue has no group, type: [string, "null"]}
        oldestUncompleted: {anyOf: [{$ref: '#/components/schemas/api.Backlog'}, {type: "null"}]}
        partitions: {type: array, items: {$ref: '#/components/schemas/api.PartitionDepth'}}
        partitionsPending: {type: integer}
        partitionsReady: {type: integer}
        pending: {type: integer, format: int64}
        processing: {type: integer, format: int64}
        protocol: {description: 'kafka for a Kafka group, and otherwise absent', type: string}
        queue: {type: string}
        ready: {type: integer, format: int64}
    api.ErrorResponse:
      description: ErrorResponse is the error body of most routes. Some routes omit the code.
      type: object
      required: [error]
      properties: {code: {$ref: '#/components/schemas/service.Code'}, error: {type: string}}
    api.ExtendResponse:
      description: ExtendResponse is the body of POST /api/v1/lease/:leaseId/extend. The three times are equal, and are null if the lease was not extended.
      type: object
      required: [leaseId, success, renewed, newExpiresAt, expiresAt, lease_expires_at]
      properties:
        expiresAt: {type: [string, "null"]}
        lease_expires_at: {type: [string, "null"]}
        leaseId: {type: string}
        newExpiresAt: {type: [string, "null"]}
        renewed: {description: number of partitions whose lease was extended, type: integer}
        success: {type: boolean}
    api.FetchConcurrencyRequest:
      description: FetchConcurrencyRequest overrides QUEEN_S3_FETCH_CONCURRENCY.
      type: object
      required: [override]
      properties: {override: {description: must be within the limits of the setting, type: integer}}
    api.FetchConcurrencyResponse:
      description: FetchConcurrencyResponse has the override of QUEEN_S3_FETCH_CONCURRENCY after a change.
      type: object
      required: [override]
      properties:
        node:
          $ref: '#/components/schemas/api.NodeConcurrency'
          description: Node is absent if the override was cleared, or if the node that responds runs no sink.
        override: {description: null if the override was cleared, type: [integer, "null"]}
    api.GroupDetail:
      description: GroupDetail is the value for one queue in GET /api/v1/consumer-groups/:group.
      type: object
      required: [protocol, conflation, partitions, missedMessages, lastMissedAt]
      properties:
        alsoKafkaGroup:
          description: AlsoKafkaGroup says that this is a Queen group, and that a Kafka group has the same name.
          type: boolean
        conflation: {type: boolean}
        lastMissedAt: {type: [string, "null"]}
        missedMessages:
          description: MissedMessages counts the messages that retention removed before the group completed them.
          type: integer
          format: int64
        partitions: {type: array, items: {$ref: '#/components/schemas/api.GroupPartition'}}
        protocol: {description: queen or kafka, type: string}
    api.GroupInfo:
      description: 'GroupInfo is one element of GET /api/v1/consumer-groups: one group of one queue.'
      type: object
      required:
        - name
        - protocol
        - topics
        - queueName
        - members
        - partitionCursors
        - partitionsWithLag
        - totalLag
        - maxTimeLag
        - state
        - subscriptionMode
        - subscriptionTimestamp
        - subscriptionCreatedAt
        - conflation
        - missedMessages
        - lastMissedAt
      properties:
        conflation: {type: boolean}
        lastMissedAt: {type: [string, "null"]}
        maxTimeLag:
          description: age of the oldest such message, in seconds
          type: integer
          format: int64
        members: {description: 'number of active leases, counted up to 2,000', type: integer}
        missedMessages:
          description: MissedMessages counts the messages that retention removed before the group completed them.
          type: integer
          format: int64
        name: {type: string}
        partitionCursors: {type: integer}
        partitionsWithLag: {type: integer}
        partitionsWithUnknownLag:
          description: PartitionsWithUnknownLag counts the partitions in which a Kafka group has committed no offset. They count for no other field.
          type: integer
        protocol: {description: queen or kafka, type: string}
        queueName: {type: string}
        state: {description: 'Lagging, Missed (within the last hour) or Stable', type: string}
        subscriptionCreatedAt: {description: empty for a Kafka group, type: string}
        subscriptionMode: {description: empty for a Kafka group, type: string}
        subscriptionTimestamp: {type: [string, "null"]}
        topics:
          description: has one element, which equals QueueName
          type: array
          items: {type: string}
        totalLag: {description: messages that are not completed, type: integer, format: int64}
    api.GroupNames:
      description: GroupNames counts some consumer groups, and names the first 5.
      type: object
      required: [count]
      properties: {count: {type: integer}, names: {type: array, items: {type: string}}}
    api.GroupPartition:
      description: GroupPartition is the position of a group in a partition. TotalConsumed, OffsetLag and TimeLagSeconds are null if a Kafka group has committed no offset there.
      type: object
      required:
        - partition
        - workerId
        - lastConsumedAt
        - totalConsumed
        - offsetLag
        - timeLagSeconds
        - leaseActive
      properties:
        lastConsumedAt: {description: always null, type: [string, "null"]}
        leaseActive: {type: boolean}
        offsetLag: {type: [integer, "null"], format: int64}
        partition: {type: string}
        timeLagSeconds: {type: [integer, "null"], format: int64}
        totalConsumed: {description: the next offset, type: [integer, "null"], format: int64}
        workerId: {description: always null, type: [string, "null"]}
    api.HealthResponse:
      description: HealthResponse is the body of GET /health.
      type: object
      required: [status, engine, version, raft]
      properties:
        engine: {type: string}
        raft: {$ref: '#/components/schemas/api.RaftStatus'}
        status: {description: '"healthy", "storage_full", "settling" or "stalled"', type: string}
        version: {type: string}
        waiting:
          description: Waiting says why this node waits for other nodes, or for the roster. It is absent unless the node is empty or restored, the cluster is unconfirmed, or a majority of the voters is empty.
          type: string
    api.IcebergConfigResponse:
      description: 'IcebergConfigResponse is the response of GET /iceberg/v1/config. It has no properties: readers bring their own settings for the bucket.'
      type: object
      required: [defaults, overrides, endpoints]
      properties:
        defaults: {type: object}
        endpoints:
          description: Endpoints are the supported operations. Clients refuse other operations without sending a request.
          type: array
          items: {type: string}
        overrides: {type: object}
    api.IcebergError:
      description: IcebergError is an error as Iceberg clients expect it.
      type: object
      required: [message, type, code]
      properties:
        code: {description: the HTTP status, type: integer}
        message: {type: string}
        type: {description: the name of an exception of Iceberg's Java library, type: string}
    api.IcebergErrorResponse:
      description: IcebergErrorResponse is the body of the catalog's errors.
      type: object
      required: [error]
      properties: {error: {$ref: '#/components/schemas/api.IcebergError'}}
    api.IcebergIdentifier:
      description: IcebergIdentifier names a table.
      type: object
      required: [namespace, name]
      properties: {name: {type: string}, namespace: {type: array, items: {type: string}}}
    api.IcebergNamespaceResponse:
      description: IcebergNamespaceResponse describes a namespace.
      type: object
      required: [namespace, properties]
      properties: {namespace: {type: array, items: {type: string}}, properties: {type: object}}
    api.IcebergNamespacesResponse:
      description: IcebergNamespacesResponse lists namespaces. In the protocol, a namespace is a list of levels. Here it always has a single level.
      type: object
      required: [namespaces]
      properties: {namespaces: {type: array, items: {type: array, items: {type: string}}}}
    api.IcebergTableResponse:
      description: IcebergTableResponse has the published version of a table.
      type: object
      required: [metadata-location, metadata, config]
      properties:
        config: {type: object}
        metadata: {description: 'the content of that object, with write.data.path'}
        metadata-location: {description: 's3://bucket/key', type: string}
    api.IcebergTablesResponse:
      description: IcebergTablesResponse lists the tables of a namespace, sorted by name, in one page.
      type: object
      required: [identifiers]
      properties:
        identifiers: {type: array, items: {$ref: '#/components/schemas/api.IcebergIdentifier'}}
    api.KVErrorResponse:
      description: KVErrorResponse is the error body of the routes of KV, timers and locks.
      type: object
      required: [error, reason, detail]
      properties:
        detail: {type: string}
        error: {type: string}
        reason: {description: a more specific code, type: string}
    api.LagStats:
      description: LagStats is the average and the maximum over some queues.
      type: object
      required: [avg, max]
      properties: {avg: {type: number}, max: {type: number}}
    api.LaggingPartition:
      description: LaggingPartition is one element of GET /api/v1/consumer-groups/lagging.
      type: object
      required:
        - consumer_group
        - protocol
        - queue_name
        - partition_name
        - partition_id
        - offset_lag
        - time_lag_seconds
        - lag_hours
        - oldest_unconsumed_at
      properties:
        consumer_group: {type: string}
        lag_hours: {type: number}
        offset_lag: {type: integer, format: int64}
        oldest_unconsumed_at: {type: string}
        partition_id: {type: string}
        partition_name: {type: string}
        protocol: {description: queen or kafka, type: string}
        queue_name: {type: string}
        time_lag_seconds: {type: integer, format: int64}
    api.LivenessResponse:
      description: LivenessResponse is the body of GET /livez.
      type: object
      required: [status]
      properties: {status: {description: always "alive", type: string}}
    api.LockGuard:
      description: LockGuard is a KV operation that fails its batch or transaction unless the permit is current.
      type: object
      required: [op, ns, key, expect, required]
      properties:
        expect: {type: integer, minimum: 0}
        key: {type: string}
        ns: {type: string}
        op: {type: string}
        required: {type: boolean}
    api.LockHolder:
      description: LockHolder describes a permit that is held.
      type: object
      required: [slot, owner, token, since, expiresAt, renewedAt]
      properties:
        expiresAt: {type: [string, "null"]}
        owner: {type: [string, "null"]}
        renewedAt: {type: string}
        since: {type: string}
        slot: {type: integer, format: int64}
        token: {type: integer, minimum: 0}
    api.LockResult:
      description: 'LockResult is the result of one operation on a lock. Only one of the four flags is set: Acquired for an acquire, Renewed for a renew, and so on.'
      type: object
      required: [index, op, name]
      properties:
        acquired: {type: boolean}
        already: {description: the owner had the permit before this call, type: boolean}
        guard: {$ref: '#/components/schemas/api.LockGuard'}
        held: {type: boolean}
        holders: {type: array, items: {$ref: '#/components/schemas/api.LockHolder'}}
        index: {type: integer}
        name: {type: string}
        op: {type: string}
        owner: {type: [string, "null"]}
        reason: {description: 'held, contended or lost', type: string}
        released: {type: boolean}
        renewed: {type: boolean}
        slot: {type: integer, format: int64}
        token: {type: integer, minimum: 0}
    api.MembershipErrorResponse:
      description: MembershipErrorResponse is the body of a rejected membership request.
      type: object
      required: [ok, code, error]
      properties: {code: {type: string}, error: {type: string}, ok: {type: boolean}}
    api.MembershipResponse:
      description: MembershipResponse is the body of a successful membership request.
      type: object
      required: [ok, membership]
      properties:
        membership: {$ref: '#/components/schemas/raftnode.Membership'}
        ok: {type: boolean}
    api.MemoryUsage:
      description: MemoryUsage is the memory of the process, in bytes.
      type: object
      required: [rss]
      properties: {rss: {type: integer, format: int64}}
    api.MessageCounts:
      description: MessageCounts counts messages by their state, as seen by the consumer group with the largest lag. If the queue has no group, all messages are pending. DeadLetter counts the dead letters of all groups. A dead letter's message also counts as completed.
      type: object
      required: [total, pending, processing, completed, deadLetter]
      properties:
        completed: {type: integer, format: int64}
        deadLetter: {type: integer, format: int64}
        pending: {type: integer, format: int64}
        processing: {type: integer, format: int64}
        total: {type: integer, format: int64}
    api.MessageInfo:
      description: MessageInfo describes a message. The JSON object also has "data" and "kafka" as in a pop, and the stored payload in "payload".
      type: object
      required:
        - id
        - transactionId
        - traceId
        - producerSub
        - createdAt
        - offset
        - queue
        - partition
        - partitionId
        - namespace
        - task
        - isEncrypted
        - status
        - consumerGroups
        - errorMessage
        - retryCount
        - queuePath
        - txnHash
        - segment
        - data
        - payload
      properties:
        consumerGroups: {type: array, items: {$ref: '#/components/schemas/api.MessageStatus'}}
        createdAt: {type: string}
        data: {$ref: '#/components/schemas/Data'}
        errorMessage:
          description: ErrorMessage comes from the message's newest dead letter. It is set only in the lookup of a single message.
          type: [string, "null"]
        id: {type: string}
        isEncrypted: {type: boolean}
        kafka: {$ref: '#/components/schemas/KafkaRecord'}
        namespace: {type: string}
        offset: {type: integer, format: int64}
        partition: {type: string}
        partitionId: {type: string}
        payload: {$ref: '#/components/schemas/Payload'}
        producerSub: {type: [string, "null"]}
        queue: {type: string}
        queueConfig:
          $ref: '#/components/schemas/QueueOptions'
          description: only in the lookup of a single message
        queuePath: {description: queue/partition, type: string}
        retryCount: {description: RetryCount is set in the same way as ErrorMessage., type: integer}
        segment:
          description: null for a dead letter
          anyOf: [{$ref: '#/components/schemas/api.AppendPlace'}, {type: "null"}]
        status:
          description: Status is "processing" if a group has leased the message, "completed" if all groups have passed the message, and otherwise "pending". The lookup of a single message can also show "dead_letter".
          type: string
        task: {type: string}
        traceId: {type: [string, "null"]}
        transactionId: {type: string}
        txnHash: {description: '16 bytes of the SHA-256 of transactionId, in hex', type: string}
    api.MessageStats:
      description: MessageStats is MessageCounts plus the field "failed", which only the details of a queue have.
      type: object
      required: [total, pending, processing, completed, failed, deadLetter]
      properties:
        completed: {type: integer, format: int64}
        deadLetter: {type: integer, format: int64}
        failed: {description: not tracked, type: [integer, "null"], format: int64}
        pending: {type: integer, format: int64}
        processing: {type: integer, format: int64}
        total: {type: integer, format: int64}
    api.MessageStatus:
      description: MessageStatus is where one group stands relative to a message.
      type: object
      required: [name, committed, consumed, leaseExpiresAt]
      properties:
        committed:
          description: the last offset that the group has passed, or -1
          type: integer
          format: int64
        consumed: {type: boolean}
        kafka: {type: boolean}
        leaseExpiresAt: {description: null unless the message is leased, type: [string, "null"]}
        name: {type: string}
    api.MessageSubtotal:
      description: MessageSubtotal is the number of messages in one state.
      type: object
      required: [totalMessages]
      properties: {totalMessages: {type: integer, format: int64}}
    api.MetricsResponse:
      description: MetricsResponse is the body of GET /metrics.
      type: object
      required: [uptime, requests, messages, memory, cpu, engine, raft]
      properties:
        cpu: {$ref: '#/components/schemas/api.CPUUsage'}
        engine: {type: string}
        memory: {$ref: '#/components/schemas/api.MemoryUsage'}
        messages: {$ref: '#/components/schemas/api.Counter'}
        raft: {$ref: '#/components/schemas/api.RaftStatus'}
        requests: {$ref: '#/components/schemas/api.Counter'}
        uptime: {description: seconds, type: number}
    api.NamespaceListResponse:
      description: NamespaceListResponse is the body of GET /api/v1/resources/namespaces.
      type: object
      required: [namespaces]
      properties:
        namespaces:
          description: sorted by name
          type: array
          items: {$ref: '#/components/schemas/api.QueueSetInfo'}
    api.NodeConcurrency:
      description: NodeConcurrency is the fetch concurrency that an override gives a large window on the node that responds.
      type: object
      required: [effective, underPushes]
      properties:
        effective: {type: integer}
        limitedBy:
          description: LimitedBy is "cores" or "memory" if Effective is less than the override.
          type: string
        underPushes: {description: applies while pushes arrive, type: integer}
    api.OverviewLag:
      description: OverviewLag is the consumer lag of the queues that have a group.
      type: object
      required: [time, offset]
      properties:
        offset:
          $ref: '#/components/schemas/api.LagStats'
          description: messages of a queue that are not completed
        time:
          $ref: '#/components/schemas/api.LagStats'
          description: age in seconds of a queue's oldest message that is not completed
    api.OverviewResponse:
      description: OverviewResponse is the body of GET /api/v1/resources/overview.
      type: object
      required: [queues, partitions, namespaces, tasks, messages, lag]
      properties:
        lag: {$ref: '#/components/schemas/api.OverviewLag'}
        messages: {$ref: '#/components/schemas/api.MessageCounts'}
        namespaces: {type: integer}
        partitions: {type: integer}
        queues: {type: integer}
        tasks: {type: integer}
    api.Pagination:
      description: Pagination has the limit and the offset that were used for a page.
      type: object
      required: [limit, offset]
      properties: {limit: {type: integer}, offset: {type: integer}}
    api.PartitionBacklog:
      description: PartitionBacklog is one partition of a PartitionListResponse.
      type: object
      required: [id, queue, partition, pending, processing, lagSeconds]
      properties:
        id: {type: string}
        lagSeconds:
          description: age of the oldest message that is not completed
          type: integer
          format: int64
        partition: {type: string}
        pending: {description: neither completed nor leased, type: integer, format: int64}
        processing: {type: integer, format: int64}
        queue: {type: string}
    api.PartitionDepth:
      description: PartitionDepth is one partition of a DepthResponse. Pending and Ready are null if a Kafka group has committed no offset there. The sums of the DepthResponse leave such a partition out.
      type: object
      required: [partition, pending, processing, ready]
      properties:
        partition: {type: string}
        pending: {type: [integer, "null"], format: int64}
        processing: {type: integer, format: int64}
        ready: {type: [integer, "null"], format: int64}
    api.PartitionInfo:
      description: PartitionInfo is one partition of a QueueDetailResponse.
      type: object
      required:
        - id
        - name
        - createdAt
        - messages
        - stats
        - cursor
        - lastActivity
        - oldestMessage
        - newestMessage
        - retainedBytes
      properties:
        createdAt: {type: string}
        cursor: {$ref: '#/components/schemas/api.CursorStats'}
        id: {type: string}
        lagPartial:
          description: LagPartial means that more messages may be pending, as in QueueInfo.
          type: boolean
        lastActivity: {description: null if never written, type: [string, "null"]}
        messages: {type: integer, format: int64}
        name: {type: string}
        newestMessage: {description: null if empty, type: [string, "null"]}
        oldestMessage: {description: null if empty, type: [string, "null"]}
        retainedBytes: {description: not tracked, type: [integer, "null"], format: int64}
        stats: {$ref: '#/components/schemas/api.MessageStats'}
    api.PartitionListResponse:
      description: PartitionListResponse is the body of GET /api/v1/resources/partitions.
      type: object
      required: [partitions]
      properties:
        partitions:
          description: most pending messages first, then in creation order
          type: array
          items: {$ref: '#/components/schemas/api.PartitionBacklog'}
    api.PopErrorResponse:
      description: PopErrorResponse is the body of a pop with invalid parameters.
      type: object
      required: [success, error, code, messages]
      properties:
        code: {$ref: '#/components/schemas/service.Code'}
        error: {type: string}
        messages: {description: always empty, type: array, items: {}}
        success: {description: always false, type: boolean}
    api.QueueDefinition:
      description: QueueDefinition is a queue with its options.
      type: object
      required: [id, name, config, createdAt]
      properties:
        config: {$ref: '#/components/schemas/QueueOptions'}
        createdAt: {type: string}
        id: {type: string}
        name: {type: string}
    api.QueueDetailResponse:
      description: QueueDetailResponse is the body of GET /api/v1/resources/queues/:queue.
      type: object
      required:
        - id
        - name
        - namespace
        - task
        - createdAt
        - options
        - partitions
        - segments
        - totals
        - retainedBytes
        - diskBytes
        - oldestUncompleted
      properties:
        createdAt: {type: string}
        diskBytes:
          description: approximate, on the node that responded
          type: integer
          format: int64
        effectiveRetryDelay:
          description: EffectiveRetryDelay is the retryDelay that applies, in milliseconds. Options cannot tell, because it has 1000 for a queue that has not set retryDelay.
          type: integer
          format: int64
        id: {type: string}
        name: {type: string}
        namespace: {type: string}
        noGroup:
          description: NoGroup means that the queue has no consumer group, so nobody waits for the pending messages.
          type: boolean
        oldestUncompleted:
          description: null if no Queen group is behind
          anyOf: [{$ref: '#/components/schemas/api.Backlog'}, {type: "null"}]
        options: {$ref: '#/components/schemas/QueueOptions'}
        partitions: {type: array, items: {$ref: '#/components/schemas/api.PartitionInfo'}}
        retainedBytes: {description: not tracked, type: [integer, "null"], format: int64}
        segments: {$ref: '#/components/schemas/api.SegmentCounts'}
        task: {type: string}
        topic:
          $ref: '#/components/schemas/api.TopicInfo'
          description: Topic is absent unless the queue is a Kafka topic.
        totals: {$ref: '#/components/schemas/api.MessageStats'}
        warnings:
          description: Warnings describe the options that do not do what they say.
          type: array
          items: {type: string}
    api.QueueInfo:
      description: QueueInfo is one queue of a QueueListResponse.
      type: object
      required:
        - id
        - name
        - queue
        - namespace
        - task
        - storage
        - partitions
        - segments
        - messages
        - retainedBytes
        - diskBytes
        - options
        - createdAt
      properties:
        createdAt: {type: string}
        diskBytes:
          description: approximate, on the node that responded
          type: integer
          format: int64
        id: {type: string}
        lagPartial:
          description: 'LagPartial means that more messages may be pending: a Kafka group has committed no offset in some partition, or the queue has too many groups to compare.'
          type: boolean
        messages: {$ref: '#/components/schemas/api.MessageCounts'}
        name: {type: string}
        namespace: {type: string}
        noGroup:
          description: NoGroup means that the queue has no consumer group, so nobody waits for the pending messages.
          type: boolean
        options: {$ref: '#/components/schemas/QueueOptions'}
        partitions: {type: integer}
        queue: {description: same as Name, type: string}
        retainedBytes: {description: not tracked, type: [integer, "null"], format: int64}
        segments: {$ref: '#/components/schemas/api.SegmentCounts'}
        storage: {type: string}
        task: {type: string}
    api.QueueListResponse:
      description: QueueListResponse is the body of GET /api/v1/resources/queues.
      type: object
      required: [queues, kvRows, kvBytes, timerRows, timerBytes]
      properties:
        kvBytes: {description: not tracked, type: [integer, "null"], format: int64}
        kvRows: {description: not tracked, type: [integer, "null"], format: int64}
        queues: {type: array, items: {$ref: '#/components/schemas/api.QueueInfo'}}
        timerBytes: {description: not tracked, type: [integer, "null"], format: int64}
        timerRows: {description: not tracked, type: [integer, "null"], format: int64}
    api.QueueSetInfo:
      description: QueueSetInfo sums up the queues of either a namespace or a task.
      type: object
      required: [queues, partitions, messages]
      properties:
        messages: {$ref: '#/components/schemas/api.MessageCounts'}
        namespace: {type: string}
        partitions: {type: integer}
        queues: {type: integer}
        task: {type: string}
    api.QueueStatusResponse:
      description: QueueStatusResponse is the body of GET /api/v1/status/queues/:queue.
      type: object
      required: [queue, totals]
      properties:
        queue: {$ref: '#/components/schemas/api.QueueDefinition'}
        totals: {$ref: '#/components/schemas/api.MessageCounts'}
    api.QueueSummary:
      description: QueueSummary is one queue of a QueueSummaryResponse.
      type: object
      required: [id, name, queue, partitions, createdAt]
      properties:
        createdAt: {type: string}
        id: {type: string}
        name: {type: string}
        partitions: {type: integer}
        queue: {description: same as Name, type: string}
    api.QueueSummaryResponse:
      description: QueueSummaryResponse is the body of GET /api/v1/resources/queues?stats=lanes.
      type: object
      required: [queues, stats]
      properties:
        queues: {type: array, items: {$ref: '#/components/schemas/api.QueueSummary'}}
        stats: {description: always "lanes", type: string}
    api.RaftStatus:
      description: RaftStatus is the replication status of a node.
      type: object
      required:
        - role
        - leader
        - term
        - applied
        - commit
        - lag
        - storageReady
        - clusterVersion
        - maxClusterVersion
        - apply
      properties:
        applied: {type: integer, minimum: 0}
        apply: {$ref: '#/components/schemas/api.ApplyStatus'}
        clusterVersion:
          description: ClusterVersion is the version that all members support. MaxClusterVersion is the highest version that this node supports.
          type: integer
        commit: {type: integer, minimum: 0}
        lag: {description: entries committed but not yet applied, type: integer, minimum: 0}
        leader: {type: boolean}
        maxClusterVersion: {type: integer}
        role: {type: string}
        storageReady:
          description: 'StorageReady means that a push can be stored: there was no fatal error, and free disk space is above the reserve.'
          type: boolean
        term: {type: integer, minimum: 0}
    api.RemovedRecords:
      description: RemovedRecords describes the records that a seek asks for, but that a queue no longer has.
      type: object
      required: [queue, before, oldest]
      properties:
        before: {description: retention has removed all records before this time, type: string}
        oldest:
          description: time of the oldest record; null if the queue is empty
          type: [string, "null"]
        queue: {type: string}
        replayCommand:
          description: ReplayCommand copies what the lake has of the removed records into a new queue. It is left out if no sink mirrors the queue.
          type: string
    api.ReplayResponse:
      description: ReplayResponse is the body of the routes that replay a dead letter. With 404, it has only Result and Error.
      type: object
      required: [success, result, dlqRowRemoved]
      properties:
        consumerGroup: {type: string}
        dlqId: {type: string}
        dlqRowRemoved: {type: boolean}
        error: {type: string}
        groupOnly: {description: no other HTTP group gets the record, type: boolean}
        originalTransactionId: {type: string}
        partition: {type: string}
        queue: {type: string}
        replayedAs:
          $ref: '#/components/schemas/PushResult'
          description: has the format of one element of a push response
        result: {description: 'moved, duplicate or gone', type: string}
        success: {type: boolean}
    api.RollbackResponse:
      description: RollbackResponse is the body of a transaction that changed nothing. The route's errors have the same body, but without the transaction ID and the results.
      type: object
      required: [success, reason, error]
      properties:
        duplicates:
          description: Duplicates has the index of each item whose transaction ID is taken, if that is the reason.
          type: array
          items: {type: integer}
        error: {type: string}
        failedIndex: {type: integer}
        kvReason: {type: string}
        ok: {description: always false, type: boolean}
        reason: {type: string}
        results: {description: always empty, type: array, items: {}}
        success: {description: always false, type: boolean}
        transactionId: {type: string}
        value: {}
        version: {type: integer, minimum: 0}
    api.SeekResponse:
      description: SeekResponse is the body of the routes that move a group. A dry run reports the numbers that a real seek would report.
      type: object
      required:
        - success
        - consumerGroup
        - queueName
        - queues
        - newTimestamp
        - rowsUpdated
        - partitionsUpdated
        - updated
        - skipped
        - repeated
      properties:
        alsoKafkaGroup:
          description: AlsoKafkaGroup says that a Kafka group has the same name. That group was not moved.
          type: boolean
        consumerGroup: {type: string}
        newTimestamp: {description: null for a seek to the end, type: [string, "null"]}
        partitionsUpdated: {type: integer}
        queueName: {description: null if the seek is for all queues, type: [string, "null"]}
        queues: {type: array, items: {type: string}}
        removed:
          description: Removed has the queues in which retention has removed the time of the seek. In these queues, the group continues at the oldest record.
          type: array
          items: {$ref: '#/components/schemas/api.RemovedRecords'}
        repeated:
          description: messages that the group moves back over, and gets again
          type: integer
          format: int64
        rowsUpdated: {description: number of queues, type: integer}
        skipped:
          description: messages that the group moves forward over, and never gets
          type: integer
          format: int64
        success: {type: boolean}
        updated: {description: false for a dry run, type: boolean}
    api.SegmentCounts:
      description: SegmentCounts has the number of a queue's segment files, and the number of messages in them.
      type: object
      required: [segments, messages]
      properties:
        messages: {type: integer, format: int64}
        segments: {type: integer, format: int64}
    api.SinkRecords:
      description: SinkRecords is a count of records for one sink.
      type: object
      required: [sink, records]
      properties: {records: {type: integer, format: int64}, sink: {type: string}}
    api.StatusResponse:
      description: StatusResponse is the body of GET /status.
      type: object
      required: [status, engine]
      properties:
        engine: {type: string}
        s3:
          $ref: '#/components/schemas/status.Report'
          description: the sink's status, if the node has one
        status: {type: string}
    api.TaskListResponse:
      description: TaskListResponse is the body of GET /api/v1/resources/tasks.
      type: object
      required: [tasks]
      properties:
        tasks:
          description: sorted by name
          type: array
          items: {$ref: '#/components/schemas/api.QueueSetInfo'}
    api.TenantStatusResponse:
      description: 'TenantStatusResponse is the body of GET /api/v1/status. It has only current values: the time range is the present moment, and the series are empty.'
      type: object
      required:
        - timeRange
        - bucketMinutes
        - pointCount
        - statsAge
        - throughput
        - workers
        - queues
        - messages
        - leases
        - deadLetterQueue
        - errors
      properties:
        bucketMinutes: {description: always 0, type: integer}
        deadLetterQueue: {$ref: '#/components/schemas/api.MessageSubtotal'}
        errors: {description: not tracked, type: [integer, "null"], format: int64}
        leases: {$ref: '#/components/schemas/api.MessageSubtotal'}
        messages: {$ref: '#/components/schemas/api.MessageCounts'}
        pointCount: {description: always 0, type: integer}
        queues: {type: integer}
        statsAge: {description: 'always 0: each request counts again', type: integer}
        throughput: {description: always empty, type: array, items: {}}
        timeRange: {$ref: '#/components/schemas/api.TimeRange'}
        workers: {description: always empty, type: array, items: {}}
    api.TimeRange:
      description: TimeRange is the period that a response describes.
      type: object
      required: [from, to]
      properties: {from: {type: string}, to: {type: string}}
    api.TimerInfo:
      description: TimerInfo describes a timer that has not fired.
      type: object
      required: [found, queue, timerKey, encrypted]
      properties:
        deliverAt: {type: string}
        encrypted:
          description: the payload is stored encrypted; Payload itself is decrypted
          type: boolean
        found: {type: boolean}
        messageId: {type: string}
        partition: {type: string}
        payload: {description: base64; left out in lists of timers, type: string, format: byte}
        producerSub: {type: string}
        queue: {type: string}
        timerKey: {type: string}
        txn: {type: string}
    api.TimerListResponse:
      description: TimerListResponse is the body of GET /api/v1/timers/:queue.
      type: object
      required: [rows, truncated, nextAfter]
      properties:
        nextAfter: {description: null unless truncated, type: [string, "null"]}
        rows:
          description: in byte order of their keys
          type: array
          items: {$ref: '#/components/schemas/api.TimerInfo'}
        truncated: {type: boolean}
    api.TimerResult:
      description: TimerResult is the result of one operation on a timer.
      type: object
      required: [ok, status, queue, timerKey, txn, messageId, deliverAt, opIndex]
      properties:
        deliverAt: {type: [string, "null"]}
        messageId: {type: [string, "null"]}
        ok: {type: boolean}
        opIndex: {type: integer}
        queue: {type: string}
        status: {description: 'scheduled, rescheduled, cancelled or absent', type: string}
        timerKey: {type: string}
        txn: {description: the transaction ID of the timer's message, type: [string, "null"]}
    api.TopicInfo:
      description: TopicInfo is what a Kafka topic has besides the options of its queue.
      type: object
      required: [partitions]
      properties:
        configs:
          description: Configs are those that clients have set, except for retention and tiered storage, which are options.
          type: object
          additionalProperties: {type: string}
        partitions: {description: the number that Kafka clients see, type: integer}
    console.Backfill:
      description: Backfill is the progress of a sink that is behind. Sizes are estimates of the payload, before compression.
      type: object
      required: [totalBytes, remainingBytes, bytesPerSecond, etaSeconds]
      properties:
        bytesPerSecond:
          description: 'BytesPerSecond is how fast the backlog shrinks: the mirror rate minus the pushes.'
          type: number
        etaSeconds:
          description: null while the backlog is not shrinking, or waits for a Link
          type: [number, "null"]
        remainingBytes: {type: integer, format: int64}
        totalBytes:
          description: what was mirrored since the sink fell behind, plus the rest
          type: integer
          format: int64
    console.Cause:
      description: Cause identifies a kind of Problem. Scripts may branch on it.
      type: string
      enum:
        - no_credentials
        - encryption_unconfirmed
        - certificate_expired
        - certificate_expiring
        - certificate_reload
        - certificate_untrusted
        - jwks_unavailable
        - node_moved
        - learner_not_promoted
        - two_voters
        - other_cluster
        - not_serving_alone
        - forming
        - restored
        - disks_lost
        - joining
        - not_added
        - not_a_member
        - raft_token
        - lost_quorum
        - no_leader
        - stale
        - node_down
        - node_failed
        - node_behind
        - disk_stalled
        - disk_damaged
        - data_damaged
        - rebuild_needed
        - records_unreadable
        - disk_slow
        - disk_full
        - disk_low
        - near_limit
        - stuck_group
        - missed_messages
        - dead_letters
        - wrong_credentials
        - access_denied
        - missing_bucket
        - wrong_region
        - bucket_unreachable
        - bucket_error
        - sink_unconfirmed
        - lake_ahead
        - lake_emptied
        - lake_mismatch
        - sink_settings
        - sink_crashed
        - name_too_long
        - queue_error
        - sink_off
        - unclaimed
        - lag
        - backfill
        - table_behind
        - table_incomplete
        - table_broken
        - glue_behind
        - drop_behind
        - markers_behind
        - iceberg
        - glue
        - remirror
        - queue_paused
        - records_lost
        - missing_queue
        - not_loaded
        - roster
        - history_unprotected
        - unconfirmed
        - original_lake
        - encryption_key
        - queue_option
        - future_start
        - compacted_topic_not_mirrored
        - compacted_topic_large
        - undecoded_values
        - repartition_topic
        - hidden_partitions
        - kafka_fetch_refused
        - clock_differs
        - column_notice
        - column_unfilled
        - erasure_unfinished
        - gc_overdue
        - history_unreadable
        - large_packets_lost
        - settings_differ
        - slow_link
        - upgrade_unfinished
    console.Charts:
      description: 'Charts is the body of GET history: about ten minutes of samples, for one queue or for all queues of a tenant.'
      type: object
      required: [pushed, consumed, lag, payloadMBPerSecond, fetchConcurrency]
      properties:
        consumed: {$ref: '#/components/schemas/console.Series'}
        fetchConcurrency:
          $ref: '#/components/schemas/console.Series'
          description: FetchConcurrency is the effective value on the node that responded, or 0 if it runs no sink.
        lag:
          description: lake lag in seconds; one series per node that has been an owner
          type: array
          items: {$ref: '#/components/schemas/console.Series'}
        payloadMBPerSecond:
          $ref: '#/components/schemas/console.Series'
          description: PayloadMBPerSecond is the mirror rate of all nodes together; see Mirror.
        pushed: {$ref: '#/components/schemas/console.Series'}
    console.Column:
      description: Column is a typed column of a queue.
      type: object
      required: [name, type, path, state, mismatches, rules]
      properties:
        automatic:
          description: Automatic means that the sink has chosen the column, and that the queue option `columns` lacks it.
          type: boolean
        checkQuery:
          description: CheckQuery is set for a decimal or a date if the lake has earlier records, which no window or fill has checked. It is a DuckDB query for the values that the column rejects or rounds.
          type: string
        from: {$ref: '#/components/schemas/sinkapi.Root'}
        id:
          description: ID is the field id in Parquet and Iceberg. It is set if Since is.
          type: integer
        mismatches:
          description: Mismatches counts the mismatches in the committed windows. It is null unless Since is set.
          type: [integer, "null"]
          format: int64
        name: {type: string}
        needsFill:
          description: NeedsFill means that those files may have values for the column, and that nobody has acknowledged that.
          type: boolean
        path:
          description: 'Path lists the names of the fields that lead to the value: ["order","total"] selects the 5 in {"order":{"total":5}}.'
          type: array
          items: {type: string}
        rules:
          $ref: '#/components/schemas/sinkapi.Rules'
          description: Rules is the version of the rules by which the column reads payloads. A column that an earlier version of Queen has added accepts fewer values.
        since:
          description: Since is the start of the first window that has the column. It is empty before that window.
          type: string
        state: {$ref: '#/components/schemas/console.ColumnState'}
        table:
          $ref: '#/components/schemas/console.TableState'
          description: Table is empty if the queue has no Iceberg table, or if the column is about to be replaced.
        type: {$ref: '#/components/schemas/sinkapi.ColumnType'}
        unfilledFiles: {description: the table's files without the column, type: integer, format: int64}
        unit:
          $ref: '#/components/schemas/sinkapi.TimeUnit'
          description: Unit lets a timestamptz column also accept numbers, or, if it is utc, times without an offset.
    console.ColumnState:
      description: ColumnState says whether the lake's objects have a typed column.
      type: string
      enum: [filled, pending, kept, jsonl, unmirrored]
    console.FetchConcurrency:
      description: FetchConcurrency is how many workers of a sink may read the log at once. The values come from the node that responded. If that node does not run the sink, they come from another node. All values are 0 if the sink has not started.
      type: object
      required: [effective, underPushes]
      properties:
        effective: {description: as limited by the node's cores and memory, type: integer}
        override: {description: what an administrator has set for the cluster, type: integer}
        underPushes: {description: the lower value that applies while pushes arrive, type: integer}
    console.Group:
      description: Group is a consumer group of a queue.
      type: object
      required: [name, lag, lagSeconds, leased, stalledSeconds, stuck, missed, missedRecently]
      properties:
        kafka: {description: a Kafka group has no leases, type: boolean}
        lag:
          description: messages that the group has not completed
          type: integer
          format: int64
        lagSeconds: {description: age of the oldest such message, type: number}
        leased: {type: integer, format: int64}
        missed:
          description: Missed counts the messages that retention removed before the group had completed them.
          type: integer
          format: int64
        missedRecently: {description: Missed has risen within the last hour, type: boolean}
        name: {type: string}
        partitionsWithUnknownLag:
          description: PartitionsWithUnknownLag counts the partitions in which a Kafka group has committed no offset. They count for no other field.
          type: integer
        stalledSeconds:
          description: StalledSeconds is how long the group has had messages waiting without completing any.
          type: number
        stuck: {description: the group has been stalled for 5 minutes or more, type: boolean}
    console.GroupDetail:
      description: 'GroupDetail is the body of GET group: a consumer group, and one page of its partitions.'
      type: object
      required: [group, total, offset, partitions]
      properties:
        group: {$ref: '#/components/schemas/console.Group'}
        offset: {type: integer}
        partitions: {type: array, items: {$ref: '#/components/schemas/console.GroupPartition'}}
        total: {description: partitions that match the search, type: integer}
    console.GroupPartition:
      description: GroupPartition is the position of a consumer group in one partition.
      type: object
      required: [name, lag, lagSeconds, leased, next, end]
      properties:
        end:
          description: the offset that the next push will get
          type: integer
          format: int64
        lag:
          description: messages that the group has not completed
          type: integer
          format: int64
        lagSeconds: {description: age of the oldest such message, type: number}
        lagUnknown:
          description: LagUnknown says that a Kafka group has committed no offset here. Only Name and End are then set.
          type: boolean
        leased: {type: integer, format: int64}
        name: {type: string}
        next:
          description: the lowest offset that the group has not completed
          type: integer
          format: int64
    console.LakeSum:
      description: LakeSum is the sum of Mirror.Lake over several queues.
      type: object
      required: [records, bytes, recordsPartial, bytesPartial]
      properties:
        bytes: {type: integer, format: int64}
        bytesPartial: {description: 'like RecordsPartial, for Bytes', type: boolean}
        records: {type: integer, format: int64}
        recordsPartial:
          description: RecordsPartial means that the records of a queue are counted only from some window on.
          type: boolean
    console.LastError:
      description: LastError is the most recent error of a queue.
      type: object
      required: [at, problem]
      properties: {at: {type: string}, problem: {$ref: '#/components/schemas/console.Problem'}}
    console.Link:
      description: Link is the link from one node to a sink's bucket, while that link limits the uploads.
      type: object
      required: [bytesPerSecond]
      properties:
        bytesPerSecond: {description: 'what the link carries, averaged over a minute', type: number}
        node: {description: shown only to operators, type: integer}
    console.Mirror:
      description: Mirror is the state of a queue in its sink.
      type: object
      required:
        - state
        - owner
        - ownerNode
        - lagSeconds
        - k
        - recordsLost
        - backfill
        - problem
        - lastError
        - payloadMBPerSecond
      properties:
        backfill: {anyOf: [{$ref: '#/components/schemas/console.Backfill'}, {type: "null"}]}
        completeThrough: {type: string}
        iceberg:
          $ref: '#/components/schemas/status.TableReport'
          description: set if the owner publishes a table
        k:
          description: the last committed window, if the owner responded
          type: integer
          minimum: 0
        lagSeconds:
          description: LagSeconds is the time by which the lake trails the log.
          type: [number, "null"]
        lake:
          $ref: '#/components/schemas/sinkapi.Totals'
          description: Lake is what the lake has of the queue. It comes from the commit pointer, so it is known even if no node runs the sink. It is omitted if the queue is not registered.
        lastError:
          description: stays after the queue has recovered
          anyOf: [{$ref: '#/components/schemas/console.LastError'}, {type: "null"}]
        mismatches:
          description: Mismatches has the owner's counts by typed column, as in the status of the sink.
          type: object
          additionalProperties: {type: integer, format: int64}
        owner:
          description: the instance that holds the queue's sink lease, if any
          type: string
        ownerNode: {description: 'the owner''s node, or 0 if that node did not respond', type: integer}
        payloadMBPerSecond:
          description: PayloadMBPerSecond is how fast the owner commits payload to the lake, in 10^6 bytes before compression.
          type: number
        problem:
          description: what is wrong now
          anyOf: [{$ref: '#/components/schemas/console.Problem'}, {type: "null"}]
        recordsLost: {description: not acknowledged yet, type: integer, format: int64}
        state: {$ref: '#/components/schemas/status.State'}
        windowDueSeconds:
          description: WindowDueSeconds is the time until the open window closes at the latest, or 0 if that time has passed. It includes the guard and one discovery interval. A full window, or a flush, closes it sooner. It is absent if no record waits in an open window, during a backfill, and if the sink reports a problem with the queue.
          type: number
    console.Node:
      description: Node is a member of the cluster. If the node did not respond, Error is set and the node's state is unknown.
      type: object
      required:
        - id
        - self
        - voter
        - role
        - version
        - uptimeSeconds
        - applied
        - caughtUp
        - diskFull
        - diskSlow
        - stalled
        - ownedQueues
        - diskFreeBytes
        - diskUsedBytes
        - diskReserveBytes
        - diskGrowthBytesPerSecond
      properties:
        address: {description: the raft address; shown only to administrators, type: string}
        applied: {description: the last applied index of the raft log, type: integer, minimum: 0}
        caughtUp:
          description: within the last 10 s, the node had applied all that the leader had
          type: boolean
        diskFreeBytes:
          description: DiskFreeBytes and DiskUsedBytes describe the file system of the data directory. Both are 0 if they are unknown.
          type: integer
          format: int64
        diskFull: {type: boolean}
        diskGrowthBytesPerSecond:
          description: DiskGrowthBytesPerSecond is how fast the disk fills. It is 0 unless the growth is steady.
          type: integer
          format: int64
        diskReserveBytes:
          description: DiskReserveBytes is the free space below which pushes are rejected.
          type: integer
          format: int64
        diskSlow:
          description: log writes take seconds, or a flush or a read is overdue
          type: boolean
        diskUsedBytes: {type: integer, format: int64}
        error: {type: string}
        failure: {description: the node's fatal error, type: string}
        id: {type: integer}
        ownedQueues: {description: 'queues that the node mirrors, of all tenants', type: integer}
        role:
          description: Role is leader, follower, candidate or shutdown, as in raft. It is unreachable if the node did not respond, and unknown if its link drops large packets. It is nonmember if the node that served the request is not in the cluster.
          type: string
        self: {description: this node served the request, type: boolean}
        stalled:
          description: a log write, or applying an entry, has taken 5 s so far
          type: boolean
        suspended:
          description: 'why the node only votes: it lacks data, and is fetching it'
          type: string
        uptimeSeconds: {type: number}
        version: {type: string}
        voter: {type: boolean}
    console.Notice:
      description: Notice names a field whose values are not all in the column that a query would read.
      type: object
      required: [detail, advice]
      properties:
        advice: {type: string}
        detail: {type: string}
        path:
          description: of the field, or of the object that has the fields
          type: array
          items: {type: string}
        reason:
          $ref: '#/components/schemas/sinkapi.NoticeReason'
          description: absent if an earlier version has written the notice
    console.Option:
      description: Option is an option of a queue. Its values are text, because a browser rounds large integers.
      type: object
      required: [name, value, default]
      properties: {default: {type: string}, name: {type: string}, value: {type: string}}
    console.Overview:
      description: Overview is the body of GET overview.
      type: object
      required:
        - version
        - tenant
        - operator
        - clusterVersion
        - checkedAt
        - problems
        - nodes
        - sinks
        - totals
      properties:
        checkedAt:
          description: CheckedAt is the time on the log clock at which the lakes were last checked against the log.
          type: string
        clusterVersion:
          description: ClusterVersion decides which rules the cluster follows. It rises after an upgrade.
          type: integer
        nodes:
          description: sorted by ID; empty unless the caller is an operator
          type: array
          items: {$ref: '#/components/schemas/console.Node'}
        operator: {type: boolean}
        problems:
          description: Problems lists errors before warnings. It is empty if the cluster is healthy. Each record of a registered queue that is older than its sink's allowed lag is then in the lake, unless the sink is paused or an operator has acknowledged the record's loss.
          type: array
          items: {$ref: '#/components/schemas/console.Problem'}
        sinks:
          description: those that run or are registered, sorted by tenant
          type: array
          items: {$ref: '#/components/schemas/console.Sink'}
        tenant: {type: string}
        totals: {$ref: '#/components/schemas/console.Totals'}
        version: {description: the version of the node that responded, type: string}
    console.Pause:
      description: Pause describes a paused queue.
      type: object
      required: [records, advice]
      properties:
        advice:
          description: how to resume the queue, or stop mirroring it for good
          type: string
        estimated: {description: there are too many pushes to count them all, type: boolean}
        records: {description: how many records wait for the sink, type: integer, format: int64}
    console.Problem:
      description: Problem is something that an operator should know or fix.
      type: object
      required: [cause, severity, label, title, detail, advice, docs]
      properties:
        advice: {description: what to do, type: string}
        cause: {$ref: '#/components/schemas/console.Cause'}
        detail: {description: 'what was observed, such as an error message', type: string}
        docs: {description: a page of the documentation, type: string}
        group: {description: the affected consumer group of the first queue, type: string}
        kafka: {description: Group is a Kafka group, type: boolean}
        label: {description: a few words that fit in a table cell, type: string}
        nodes: {description: the affected nodes, type: array, items: {type: integer}}
        queueCount: {type: integer}
        queues: {description: the first 5 affected queues, type: array, items: {type: string}}
        severity: {$ref: '#/components/schemas/console.Severity'}
        sink: {description: 'the affected sink, if the problem is in its lake', type: string}
        tenant:
          description: the affected tenant; empty for a problem of the cluster
          type: string
        through:
          description: Through acknowledges the problem's losses, in a sinkapi.AcknowledgeRequest whose Problem is the Cause.
          type: string
        title: {type: string}
    console.Queue:
      description: Queue is one queue.
      type: object
      required:
        - name
        - partitions
        - messages
        - bytes
        - pushRate
        - consumeRate
        - deadLetters
        - groupCount
        - slowest
        - mirror
        - diskBytes
        - problems
      properties:
        bytes: {description: the size of the queue's log, type: integer, format: int64}
        consumeRate: {description: the sum over all groups, type: number}
        deadLetters: {type: integer, format: int64}
        diskBytes:
          description: DiskBytes is the size of the queue's log, indexes, transaction IDs, dead letters and timers on the node that responded.
          type: integer
          format: int64
        groupCount: {type: integer}
        lagPartial:
          description: 'LagPartial means that a group may be further behind than Slowest says: its lag is unknown in some partition, or the queue has too many groups to compare.'
          type: boolean
        leftInLake:
          $ref: '#/components/schemas/sinkapi.Totals'
          description: LeftInLake is what the lake has of a queue that was mirrored, and has been stopped for good.
        messages:
          description: 'the queue''s depth: records that the broker has'
          type: integer
          format: int64
        mirror:
          description: null if no sink mirrors the queue
          anyOf: [{$ref: '#/components/schemas/console.Mirror'}, {type: "null"}]
        name: {type: string}
        partitions: {type: integer}
        problems:
          description: Problems has the problems of the queue's consumers and columns. A problem of its sink is in Mirror.
          type: array
          items: {$ref: '#/components/schemas/console.Problem'}
        pushRate: {type: number}
        slowest:
          description: the group with the largest lag; null without groups
          anyOf: [{$ref: '#/components/schemas/console.Group'}, {type: "null"}]
    console.QueueDetail:
      description: QueueDetail is the body of GET queue.
      type: object
      required: [queue, groups, options, createdAt, sql]
      properties:
        columns:
          description: Columns has the queue's typed columns, followed by those that only the lake has.
          type: array
          items: {$ref: '#/components/schemas/console.Column'}
        createdAt:
          description: CreatedAt tells the queue from a deleted one with the same name.
          type: string
        ddlCommand:
          description: DDLCommand is a shell command that saves a DuckDB view of all the queue's objects in views.sql. It is set if SQL is.
          type: string
        droppedColumns:
          description: Dropped has the columns that were dropped, oldest first.
          type: array
          items: {$ref: '#/components/schemas/sinkapi.Column'}
        dropping:
          description: IsDropping means that a sink mirrors the queue, and that its last window still has a column that was dropped.
          type: boolean
        fillAdvice:
          description: FillAdvice says what to do if a column has NeedsFill, and no fill is running.
          type: string
        groups:
          description: those that were compared, the largest lag first
          type: array
          items: {$ref: '#/components/schemas/console.Group'}
        lakeRecords:
          description: LakeRecords counts the records of the committed windows in the sink's lake.
          type: integer
          format: int64
        notices:
          description: Notices has the most serious first. Only the queue's own tenant gets notices, and automatic and dropped columns.
          type: array
          items: {$ref: '#/components/schemas/console.Notice'}
        options: {type: array, items: {$ref: '#/components/schemas/console.Option'}}
        pause:
          $ref: '#/components/schemas/console.Pause'
          description: Pause is set if the queue is paused.
        queue: {$ref: '#/components/schemas/console.Queue'}
        skippedBefore:
          description: SkippedBefore is the time at which the sink began to mirror the queue. It is set only if the sink started at "latest". Records from before that time are not mirrored.
          type: string
        sql:
          description: SQL is a script for DuckDB's prompt that queries the view of DDLCommand. The keys in both are placeholders. It is empty unless the node that responded runs a sink that has or had the queue.
          type: string
    console.QueuePage:
      description: QueuePage is the body of GET queues.
      type: object
      required: [total, offset, queues]
      properties:
        offset: {type: integer}
        queues: {type: array, items: {$ref: '#/components/schemas/console.Queue'}}
        total: {description: queues that match the search, type: integer}
    console.Series:
      description: Series is a time series that one node has sampled.
      type: object
      required: [node, times, values]
      properties:
        node: {type: integer}
        times:
          description: seconds since the epoch, ascending
          type: array
          items: {type: number}
        values:
          description: null where a sample has no value
          type: array
          items: {type: [number, "null"]}
    console.Severity:
      description: Severity says how urgent a Problem is.
      type: string
      enum: [error, warning]
    console.Sink:
      description: Sink describes a sink of one tenant. It combines the sink's registration with the reports of all nodes. If no node runs the sink, its format is unknown.
      type: object
      required:
        - tenant
        - name
        - endpoint
        - bucket
        - prefix
        - format
        - compression
        - layout
        - paused
        - "off"
        - allowedLagSeconds
        - allowedTableLagSeconds
        - recordsLost
        - queues
        - lagSeconds
        - backfill
        - maxWindowSeconds
        - payloadMBPerSecond
        - fetchConcurrency
      properties:
        allowedLagSeconds:
          description: AllowedLagSeconds is how old a record may be before the lake must have it. It is 0 if the sink is not registered.
          type: number
        allowedTableLagSeconds:
          description: AllowedTableLagSeconds is the same for the Iceberg tables. It is 0 if none are registered.
          type: number
        backfill:
          description: the sum over all queues that have fallen behind
          anyOf: [{$ref: '#/components/schemas/console.Backfill'}, {type: "null"}]
        bucket: {type: string}
        cluster: {description: the tenant's name in the control plane, type: string}
        compression: {type: string}
        endpoint: {type: string}
        fetchConcurrency: {$ref: '#/components/schemas/console.FetchConcurrency'}
        format: {type: string}
        glue:
          $ref: '#/components/schemas/status.GlueReport'
          description: of the node that is furthest behind
        lagSeconds: {description: the largest lake lag of any queue, type: [number, "null"]}
        lake:
          $ref: '#/components/schemas/console.LakeSum'
          description: Lake is the sum over the queues that exist. It is omitted if the sink is not registered.
        layout: {type: string}
        links:
          description: Links has the links that limit the uploads, one for each such node. That alone is not a problem.
          type: array
          items: {$ref: '#/components/schemas/console.Link'}
        maxWindowSeconds:
          description: MaxWindowSeconds is the age at which a window closes, unless its queue overrides that. It is 0 if no node runs the sink.
          type: number
        name: {type: string}
        "off":
          description: the sink is registered and not paused, but no node that responds runs it
          type: boolean
        paused:
          description: the tenant's sink is disabled, or its cluster is suspended
          type: boolean
        pausedQueues:
          description: PausedQueues counts the queues that are paused one by one. LagSeconds includes them.
          type: integer
        payloadMBPerSecond:
          description: PayloadMBPerSecond is the sum over all queues; see Mirror.
          type: number
        prefix: {type: string}
        queues: {type: integer}
        recordsLost: {description: not acknowledged yet, type: integer, format: int64}
        severity:
          $ref: '#/components/schemas/console.Severity'
          description: the severity of the sink's worst problem
        tenant: {type: string}
        windowDueSeconds:
          description: WindowDueSeconds is the lowest Mirror.WindowDueSeconds of any queue.
          type: number
    console.TableState:
      description: TableState says whether the files of a table have a column.
      type: string
      enum: [filled, unfilled, unknown]
    console.Totals:
      description: Totals sums up the queues of one tenant.
      type: object
      required: [queues, pushRate, consumeRate, deadLetters]
      properties:
        consumeRate: {type: number}
        deadLetters: {type: integer, format: int64}
        pushRate: {type: number}
        queues: {type: integer}
    console.Window:
      description: Window summarizes a manifest. If the manifest cannot be read, only K and Error are set.
      type: object
      required: [k, start, end, records, bytes, objects, partitions, lost, erased]
      properties:
        bytes:
          description: the current size of the objects, after compression
          type: integer
          format: int64
        end: {type: string}
        erased:
          description: records that the manifest lists as erased
          type: integer
          format: int64
        error: {type: string}
        k: {type: integer, minimum: 0}
        lost:
          description: records removed before the sink read them
          type: integer
          format: int64
        objects: {type: integer}
        partitions: {type: integer}
        records: {description: without the erased ones, type: integer, format: int64}
        start: {type: string}
        unremoved:
          description: Unremoved counts the erased records that the objects may still have.
          type: integer
          format: int64
    console.WindowDetail:
      description: WindowDetail is the body of GET window.
      type: object
      required: [window, last, manifestUrl, manifest, manifestTruncated, records, fromLog]
      properties:
        catCommand:
          description: CatCommand is a shell command that prints all records of the window.
          type: string
        fromLog: {description: 'Records come from the log, not the bucket', type: boolean}
        last: {type: integer, minimum: 0}
        manifest: {description: 'the manifest''s text, up to 64 KiB', type: string}
        manifestTruncated: {type: boolean}
        manifestUrl: {type: string}
        records:
          description: the first 20 records, without erased ones
          type: array
          items: {$ref: '#/components/schemas/console.WindowRecord'}
        recordsError: {description: why Records is incomplete, type: string}
        window: {$ref: '#/components/schemas/console.Window'}
    console.WindowList:
      description: WindowList is the body of GET windows.
      type: object
      required: [last, windows]
      properties:
        last:
          description: the last committed window; 0 if there is none
          type: integer
          minimum: 0
        windows:
          description: newest first
          type: array
          items: {$ref: '#/components/schemas/console.Window'}
    console.WindowRecord:
      description: WindowRecord is a record of a window.
      type: object
      required: [partition, offset, transactionId, ts, payload, truncated]
      properties:
        catCommand:
          description: CatCommand is a shell command that prints the whole record. It is set only if the payload is truncated.
          type: string
        offset: {type: integer, format: int64}
        partition: {type: string}
        payload:
          description: the stored text, so that no client parses and rounds it
          type: string
        transactionId: {type: string}
        truncated: {description: Payload has only the first 8 KiB, type: boolean}
        ts: {type: string}
    controlplane.ClusterInfo:
      description: ClusterInfo is a cluster as it is returned.
      type: object
      required:
        - id
        - tenant_id
        - broker_tenant_uuid
        - slug
        - status
        - created_at
        - tenant_slug
        - effective_status
      properties:
        broker_tenant_uuid:
          description: BrokerTenant identifies the cluster in the broker, in metrics and in object keys.
          type: string
          format: uuid
        created_at: {type: string}
        effective_status:
          $ref: '#/components/schemas/controlplane.Status'
          description: EffectiveStatus is the cluster's own status or its tenant's status, whichever is more restricted.
        id: {type: string}
        quotas: {$ref: '#/components/schemas/controlplane.Quotas'}
        slug: {description: unique among the clusters of all tenants, type: string}
        status: {$ref: '#/components/schemas/controlplane.Status'}
        tenant_id: {type: string}
        tenant_slug: {type: string}
    controlplane.ClusterList:
      description: ClusterList is the response to GET clusters.
      type: object
      required: [clusters]
      properties:
        clusters:
          type: array
          items: {anyOf: [{$ref: '#/components/schemas/controlplane.ClusterInfo'}, {type: "null"}]}
        next:
          description: Next is set if there are more clusters. Pass it as the query parameter "after" to get the next page.
          type: string
    controlplane.ClusterRequest:
      description: ClusterRequest is the body of POST clusters. It has either tenant_id or tenant_slug.
      type: object
      required: [slug]
      properties:
        broker_tenant_uuid:
          description: 'BrokerTenant gives the cluster the queues of an existing broker tenant. Default: a new UUID.'
          type: string
        slug: {$ref: '#/components/schemas/Slug'}
        tenant_id: {description: the ID or slug of a tenant that exists, type: string}
        tenant_slug:
          description: the slug of a tenant, which is created if it is missing
          type: string
    controlplane.CreatedKey:
      description: CreatedKey is the response to POST keys.
      type: object
      required: [id, cluster_id, name, scopes, created_at]
      properties:
        api_key: {description: set if the key was generated; shown only once, type: string}
        cluster_id: {type: string}
        created_at: {type: string}
        id: {type: string}
        name: {type: string}
        scopes: {type: array, items: {$ref: '#/components/schemas/controlplane.Scope'}}
    controlplane.DeleteResponse:
      description: DeleteResponse is the response to DELETE keys/{id} and DELETE tenants/{slug}.
      type: object
      required: [id, deleted]
      properties: {deleted: {type: boolean}, id: {type: string}}
    controlplane.DeleteSinkResponse:
      description: DeleteSinkResponse is the response to DELETE clusters/{slug}/s3.
      type: object
      required: [cluster, removed]
      properties:
        cluster: {type: string}
        removed: {type: boolean}
        unmirrored:
          $ref: '#/components/schemas/sinkapi.Unmirrored'
          description: Unmirrored is set if the lake lacks records.
    controlplane.ErrorResponse:
      description: ErrorResponse is the body of an error.
      type: object
      required: [error, code]
      properties: {code: {type: string}, error: {type: string}}
    controlplane.Key:
      description: Key describes an API key.
      type: object
      required: [id, cluster_id, name, scopes, created_at]
      properties:
        cluster_id: {type: string}
        created_at: {type: string}
        id: {type: string}
        name: {type: string}
        scopes: {type: array, items: {$ref: '#/components/schemas/controlplane.Scope'}}
    controlplane.KeyList:
      description: KeyList is the response to GET clusters/{slug}/keys.
      type: object
      required: [keys]
      properties: {keys: {type: array, items: {$ref: '#/components/schemas/controlplane.Key'}}}
    controlplane.KeyRequest:
      description: KeyRequest is the body of POST keys.
      type: object
      required: [cluster_id, scopes]
      properties:
        cluster_id: {description: the cluster's ID or slug, type: string}
        key_hash:
          description: 'KeyHash is the SHA-256, in hex, of a key that the caller made. Default: a key is generated.'
          type: string
        name: {type: string}
        scopes: {type: array, items: {$ref: '#/components/schemas/controlplane.Scope'}}
    controlplane.ProvisionRequest:
      description: ProvisionRequest is the body of POST provision and POST bootstrap. See TenantRequest, ClusterRequest and KeyRequest for the fields.
      type: object
      required: [tenant_slug]
      properties:
        broker_tenant_uuid: {type: string}
        cluster_slug: {description: 'default: TenantSlug', type: string}
        key_hash: {type: string}
        key_name: {type: string}
        scopes:
          description: 'default: all'
          type: array
          items: {$ref: '#/components/schemas/controlplane.Scope'}
        tenant_name: {type: string}
        tenant_slug: {$ref: '#/components/schemas/Slug'}
    controlplane.ProvisionResponse:
      description: ProvisionResponse is the response to POST provision and POST bootstrap.
      type: object
      required: [tenant, cluster]
      properties:
        cluster: {anyOf: [{$ref: '#/components/schemas/controlplane.ClusterInfo'}, {type: "null"}]}
        key:
          $ref: '#/components/schemas/controlplane.CreatedKey'
          description: nil if bootstrap created nothing
        tenant: {anyOf: [{$ref: '#/components/schemas/controlplane.Tenant'}, {type: "null"}]}
    controlplane.PurgeResponse:
      description: PurgeResponse is the response to POST tenants/{slug}/purge.
      type: object
      required: [tenant, done]
      properties:
        done: {type: boolean}
        tenant: {description: slug, type: string}
        waiting_for_sink:
          description: WaitingForSink is the slug of a cluster whose sink has not stopped yet.
          type: string
    controlplane.PurgeState:
      description: PurgeState is the progress of a tenant's purge. It is empty before the purge starts.
      type: string
      enum: [started, done]
    controlplane.QuotaFigure:
      description: QuotaFigure is the limit of a quota and the amount that is used.
      type: object
      required: [used, limit]
      properties:
        limit: {description: '0: no limit', type: integer, format: int64}
        used: {type: integer, format: int64}
    controlplane.QuotaUsage:
      description: QuotaUsage shows each quota, and how much of it is used. The rates are measured on the node that responds, over the last complete period of ten seconds.
      type: object
      required: [stored_bytes, requests_per_second, bytes_per_second]
      properties:
        bytes_per_second: {$ref: '#/components/schemas/controlplane.QuotaFigure'}
        requests_per_second: {$ref: '#/components/schemas/controlplane.QuotaFigure'}
        stored_bytes: {$ref: '#/components/schemas/controlplane.QuotaFigure'}
    controlplane.Quotas:
      description: Quotas are the quotas that were set for a cluster, and the body of PUT clusters/{slug}/quotas. For a quota that is absent, the node's default applies. 0 means no limit.
      type: object
      properties:
        bytes_per_second:
          description: bytes of request bodies; the limit for each node
          type: integer
          format: int64
        requests_per_second: {description: the limit for each node, type: integer, format: int64}
        stored_bytes: {type: integer, format: int64}
    controlplane.Scope:
      description: Scope is a permission of an API key.
      type: string
      enum: [produce, consume, read, admin]
    controlplane.SinkResponse:
      description: SinkResponse is the response to PUT and GET clusters/{slug}/s3.
      type: object
      required: [cluster, tenant, enabled, config, secretKeySet, updatedAt]
      properties:
        cluster: {type: string}
        config: {$ref: '#/components/schemas/SinkSettings'}
        enabled: {type: boolean}
        secretKeySet: {type: boolean}
        tenant: {description: the broker tenant's UUID, type: string}
        unmirrored:
          $ref: '#/components/schemas/sinkapi.Unmirrored'
          description: Unmirrored is set if a PUT drops queues of which the lake lacks records.
        updatedAt: {type: string}
    controlplane.Status:
      description: Status says what a tenant or a cluster may do.
      type: string
      enum: [active, grace, push_blocked, suspended, deleting]
    controlplane.StatusRequest:
      description: StatusRequest is the body of PUT tenants/{slug}/status and PUT clusters/{slug}/status.
      type: object
      required: [status]
      properties: {status: {$ref: '#/components/schemas/controlplane.Status'}}
    controlplane.StoredUsage:
      description: StoredUsage has the parts of the stored bytes, as they count against the quota.
      type: object
      required: [records, dedup, dead_letters, timers, kv, lost_ranges, columns]
      properties:
        columns: {description: the queues' lists of typed columns, type: integer, format: int64}
        dead_letters: {type: integer, format: int64}
        dedup:
          description: transaction IDs, kept to detect duplicates
          type: integer
          format: int64
        kv: {type: integer, format: int64}
        lost_ranges:
          description: lists of lost records that a sink has yet to report
          type: integer
          format: int64
        records: {description: segment files and their indexes, type: integer, format: int64}
        timers: {type: integer, format: int64}
    controlplane.Tenant:
      description: Tenant is the owner of clusters, as it is stored and returned.
      type: object
      required: [id, slug, name, status, created_at]
      properties:
        created_at: {type: string}
        id: {type: string}
        name: {type: string}
        purge: {$ref: '#/components/schemas/controlplane.PurgeState'}
        slug: {type: string}
        status: {$ref: '#/components/schemas/controlplane.Status'}
    controlplane.TenantList:
      description: TenantList is the response to GET tenants.
      type: object
      required: [tenants]
      properties:
        next:
          description: Next is set if there are more tenants. Pass it as the query parameter "after" to get the next page.
          type: string
        tenants: {type: array, items: {$ref: '#/components/schemas/controlplane.Tenant'}}
    controlplane.TenantRequest:
      description: TenantRequest is the body of POST tenants.
      type: object
      required: [slug]
      properties:
        name: {description: 'default: the slug', type: string}
        slug: {$ref: '#/components/schemas/Slug'}
    controlplane.Usage:
      description: Usage is the response to GET clusters/{slug}/usage. It covers the queues and KV entries that exist now.
      type: object
      required:
        - cluster
        - queues
        - partitions
        - messages
        - messages_pushed
        - bytes
        - kv_rows
        - kv_bytes
        - stored
        - quotas
      properties:
        bytes:
          description: size of the segment files on this node
          type: integer
          format: int64
        cluster: {type: string}
        kv_bytes:
          description: size of the namespaces, keys and values of the KV entries
          type: integer
          format: int64
        kv_rows: {type: integer, format: int64}
        messages: {description: records that are still stored, type: integer, format: int64}
        messages_pushed:
          description: including records that retention has removed
          type: integer
          format: int64
        partitions: {type: integer}
        queues: {type: integer}
        quotas: {$ref: '#/components/schemas/controlplane.QuotaUsage'}
        stored: {$ref: '#/components/schemas/controlplane.StoredUsage'}
    raftnode.Member:
      description: Member is one node of a Membership. Values that only the leader knows are null on other nodes.
      type: object
      required: [nodeId, voter, raft, http, matched, lag, lastAckMs, live]
      properties:
        http: {type: string}
        lag: {type: [integer, "null"], minimum: 0}
        lastAckMs: {type: [integer, "null"], format: int64}
        live: {type: [boolean, "null"]}
        matched: {type: [integer, "null"], minimum: 0}
        nodeId: {type: integer}
        raft: {type: string}
        voter: {type: boolean}
    raftnode.Membership:
      description: Membership describes the cluster membership, in the format of the API.
      type: object
      required:
        - nodeId
        - source
        - viewAgeMs
        - leader
        - term
        - voters
        - learners
        - joint
        - membershipIndex
        - membershipCommitted
        - changeInFlight
        - lastLogIndex
        - committedIndex
        - liveWithinMs
        - promoteMaxLag
        - members
      properties:
        changeInFlight: {type: boolean}
        committedIndex: {type: integer, minimum: 0}
        joint:
          description: 'always null: members change one at a time'
          type: [array, "null"]
          items: {type: array, items: {type: integer}}
        lastLogIndex: {type: integer, minimum: 0}
        leader: {type: [integer, "null"]}
        learners: {type: array, items: {type: integer}}
        liveWithinMs: {type: integer, format: int64}
        members: {type: array, items: {$ref: '#/components/schemas/raftnode.Member'}}
        membershipCommitted: {type: boolean}
        membershipIndex: {type: integer, minimum: 0}
        nodeId: {type: integer}
        promoteMaxLag: {type: integer, minimum: 0}
        source:
          description: Source is "leader" if this is the leader's view, otherwise "follower".
          type: string
        term: {type: integer, minimum: 0}
        viewAgeMs: {type: integer, format: int64}
        voters: {type: array, items: {type: integer}}
    record.Run:
      description: Run names the records of a partition that have one timestamp and the offsets From <= offset <= To. A partition that is created again repeats its offsets, so only the timestamp makes the name of a record unique.
      type: object
      required: [partition, ts, from, to]
      properties:
        from: {type: integer, format: int64}
        partition: {type: string}
        to: {type: integer, format: int64}
        ts: {type: integer, format: int64}
    service.Code:
      description: Code identifies an error; clients branch on it.
      type: string
      enum:
        - bad_body
        - bad_request
        - name_too_long
        - payload_too_large
        - body_too_large
        - body_timeout
        - unsupported_encoding
        - overloaded
        - limit_exceeded
        - unauthorized
        - forbidden
        - reserved_tenant
        - push_blocked
        - storage_quota_exceeded
        - rate_limited
        - no_such_route
        - not_found
        - method_not_allowed
        - read_only_namespace
        - kv_bad_request
        - kv_unavailable
        - kv_error
        - no_leader
        - timeout
        - outcome_unknown
        - cluster_version
        - storage_full
        - encryption_required
        - backup_running
        - no_such_group
        - not_mirrored
        - not_loaded
        - bucket_error
        - internal
    sinkapi.AcknowledgeRequest:
      description: AcknowledgeRequest says that an operator knows of a sink's losses, so that the status no longer reports them. The request can be repeated.
      type: object
      required: [sink]
      properties:
        problem:
          $ref: '#/components/schemas/sinkapi.LossProblem'
          description: Problem limits the request to the losses of one problem of the status. Without it, the request lists all losses, but acknowledges only those of records_lost.
        queue: {description: limits the request to one queue, type: string}
        sink: {type: string}
        tenant: {description: a UUID; empty means the default tenant, type: string}
        through:
          description: Through is an ISO 8601 time on the log clock, as the status or an AcknowledgeResponse gives it. A queue that has lost records after this time keeps all of its losses unacknowledged. If Through is empty, the request only lists the losses.
          type: string
    sinkapi.AcknowledgeResponse:
      description: AcknowledgeResponse has what an AcknowledgeRequest has acknowledged, and what is left.
      type: object
      required: [acknowledgedRecords, remainingRecords, remaining]
      properties:
        acknowledgedRecords: {type: integer, format: int64}
        acknowledgedWindows:
          description: AcknowledgedWindows and RemainingWindows count the losses whose number of records is unknown.
          type: integer
          format: int64
        remaining:
          description: Remaining has the first MaxListedLosses of the losses that are left.
          type: array
          items: {$ref: '#/components/schemas/sinkapi.Loss'}
        remainingRecords: {type: integer, format: int64}
        remainingWindows: {type: integer, format: int64}
        through:
          description: Through acknowledges the losses that are left, if it is sent in a request for each of their problems.
          type: string
    sinkapi.Answer:
      description: Answer says what has become of the original cluster.
      type: string
      enum: [original-stopped, copy]
    sinkapi.Column:
      description: Column is an entry of the queue option `columns`. It copies one field of each payload into a Parquet column of its own.
      type: object
      required: [name, type, path]
      properties:
        from: {$ref: '#/components/schemas/sinkapi.Root'}
        name: {type: string}
        path:
          description: 'Path lists the names of the fields that lead to the value: ["order","total"] selects the 5 in {"order":{"total":5}}.'
          type: array
          items: {type: string}
        type: {$ref: '#/components/schemas/sinkapi.ColumnType'}
        unit:
          $ref: '#/components/schemas/sinkapi.TimeUnit'
          description: Unit lets a timestamptz column also accept numbers, or, if it is utc, times without an offset.
    sinkapi.ColumnType:
      description: ColumnType is the type of a typed column, spelled as in Iceberg. docs/reference/formats.md 7.4 says which JSON values each type accepts.
      type: string
      pattern: ^(string|long|double|boolean|timestamptz|date|decimal\([0-9]{1,2}, ?[0-9]{1,2}\))$
    sinkapi.Completeness:
      description: Completeness says for which timestamps a lake has all records of a queue. Each record with Since <= timestamp < Through is in the lake and in its table, unless the timestamp is in one of Losses. No record is added to that range later, unless an operator mirrors the queue again. All times are on the log clock, in microseconds since the epoch.
      type: object
      required: [sink, queue, since, through, relation]
      properties:
        disabled: {description: Disabled means that Relation is Paused., type: boolean}
        dropDue:
          description: DropDue means that the table has not dropped all days that the option sinkTableDays excludes.
          type: boolean
        excluded:
          description: Excluded means that Relation is Excluded, and that a queue has the name now.
          type: boolean
        glueBehind:
          description: GlueBehind means that Through is held back by AWS Glue, which names an older version of the table.
          type: boolean
        losses:
          description: Losses has every timestamp of a record that the lake or the table will never get. A span may also cover records that are not lost. An acknowledgement does not remove a span.
          type: array
          items: {$ref: '#/components/schemas/sinkapi.Span'}
        lossesAcknowledged:
          description: 'LossesAcknowledged means that there are Losses, and that an operator has accepted all of them: by acknowledging lost records, confirming the cluster or resuming the lake.'
          type: boolean
        nameTooLong:
          description: NameTooLong means that the sink selects the queue, but can never mirror it, because its name has more than 249 bytes after percent-encoding. Through is then 0.
          type: boolean
        paused:
          description: Stopped means that the sink writes no window, because the queue is paused or waits to be mirrored again.
          type: boolean
        queue: {type: string}
        relation:
          $ref: '#/components/schemas/sinkapi.Relation'
          description: Relation is never Unregistered. With Excluded, the other fields describe only what the sink has mirrored or lost under this name before.
        since:
          description: Since is 0 if the lake begins with the queue's first record. It is later if the sink has started at latest or after retention had removed records, and after a move, a resume or a remirror. If the table has dropped records, Since is at least the first day that it keeps.
          type: integer
          format: int64
        sink: {type: string}
        tableBehind:
          description: TableBehind means that Through is held back by the Iceberg table, and not by the lake.
          type: boolean
        through: {type: integer, format: int64}
        unattended:
          $ref: '#/components/schemas/sinkapi.Output'
          description: Unattended is set if Through is held back by an output that is registered, but that no node writes.
        unconfirmed:
          description: Unconfirmed means that no sink runs until an operator has confirmed the cluster (see ConfirmPath).
          type: boolean
        unknownBefore:
          description: UnknownBefore is set until the queue's first window is committed. It is when this broker got the sink or the queue, whichever was earlier. The lake may be from a broker that has lost its data directory, so nothing is known about earlier records.
          type: integer
          format: int64
    sinkapi.CompletenessResponse:
      description: CompletenessResponse has an element for each sink and each queue that the sink selects or has paused, sorted by both. A deleted queue is listed while it has a backlog, if it has lost records, or if the request names it.
      type: object
      required: [queues, now]
      properties:
        now:
          description: Now is the present on the log clock, in microseconds since the epoch. Every record that was acknowledged before the request has an earlier timestamp.
          type: integer
          format: int64
        queues: {type: array, items: {$ref: '#/components/schemas/sinkapi.Completeness'}}
    sinkapi.ConfirmRequest:
      description: ConfirmRequest ends the unconfirmed state of a cluster or a sink.
      type: object
      required: [answer]
      properties:
        answer: {$ref: '#/components/schemas/sinkapi.Answer'}
        tenant:
          description: Tenant is the UUID of the tenant whose sink is confirmed. Empty means the cluster and the default tenant's sink.
          type: string
    sinkapi.ConfirmResponse:
      description: ConfirmResponse describes the confirmation of a cluster or a sink.
      type: object
      required: [answer, repeated]
      properties:
        answer: {$ref: '#/components/schemas/sinkapi.Answer'}
        repeated:
          description: Repeated means that the answer was given before, so nothing was changed.
          type: boolean
        tenant:
          description: Tenant is set if the answer was only about the sink of the tenant with this UUID.
          type: string
    sinkapi.DeletedQueue:
      description: DeletedQueue counts the records of a deleted queue that are not in the lake, and that no manifest lists as lost yet. If Kept is set, the broker keeps the records for a window that is being uploaded. Otherwise the records are lost, and the count includes any losses of a new queue with the same name.
      type: object
      required: [sink, queue, records, oldest]
      properties:
        kept:
          description: the records are in an open window, and will be mirrored
          type: boolean
        oldest:
          description: timestamp of the oldest record, in microseconds
          type: integer
          format: int64
        queue: {type: string}
        records: {type: integer, format: int64}
        sink: {type: string}
    sinkapi.DropRequest:
      description: DropRequest removes old days from Iceberg tables. It deletes no object, and can be repeated.
      type: object
      properties:
        before:
          description: the first UTC day that stays, as 2006-01-02; at most today
          type: string
        dryRun: {type: boolean}
        queue: {description: empty means every table, type: string}
        remove:
          description: Remove takes the whole table out of the catalog instead. It needs a Queue that is deleted, and no Before.
          type: boolean
        tenant: {description: a UUID; empty means the default tenant, type: string}
    sinkapi.DropResponse:
      description: DropResponse has the result for each table, sorted by table name.
      type: object
      required: [dryRun, tables]
      properties:
        dryRun: {type: boolean}
        tables: {type: array, items: {$ref: '#/components/schemas/sinkapi.DroppedTable'}}
    sinkapi.DroppedTable:
      description: DroppedTable is the result for one table. Readers no longer see the dropped days, unless Error is set or the request was a dry run.
      type: object
      required: [queue, table, records]
      properties:
        compacted:
          description: Compacted means that the table may have compacted files. Only `queen lake gc` removes them from the bucket.
          type: boolean
        error: {type: string}
        queue: {type: string}
        records: {description: dropped by this request, type: integer, format: int64}
        table: {type: string}
    sinkapi.EraseRequest:
      description: EraseRequest has either Records or Confirm. With Records, the queue's owner checks what an erasure would change. With Confirm, it carries out that erasure.
      type: object
      required: [queue]
      properties:
        confirm:
          description: Confirm is the ID of an erasure in the state sinkapi.ErasureChecked.
          type: integer
          format: int64
        queue: {type: string}
        records:
          type: object
          additionalProperties: {type: array, items: {type: array, items: {type: integer, format: int64}}}
        trimLog:
          description: TrimLog allows the erasure to remove the named records from the log, and with them all earlier records.
          type: boolean
    sinkapi.EraseResponse:
      description: EraseResponse describes the latest erasure of a queue.
      type: object
      required: [queue, erasure]
      properties:
        erasure:
          description: nil if the queue never had one
          anyOf: [{$ref: '#/components/schemas/sinkapi.ErasureProgress'}, {type: "null"}]
        queue: {type: string}
    sinkapi.ErasureFindings:
      description: ErasureFindings is what the check of an erasure has found in the lake. The three counts of records add up to ErasureProgress.Named.
      type: object
      required: [records, alreadyErased, expired, windows, files, bytes, table]
      properties:
        alreadyErased: {description: by an earlier erasure, type: integer, format: int64}
        bytes: {type: integer, format: int64}
        expired:
          description: their object is gone, and no compacted file has them
          type: integer
          format: int64
        files:
          description: Files and Bytes count the objects and compacted files that have such a record.
          type: integer
          format: int64
        records: {description: that a file still has, type: integer, format: int64}
        table: {description: Table means that the queue has an Iceberg table., type: boolean}
        windows: {description: that the records belong to, type: integer}
    sinkapi.ErasureProgress:
      description: ErasureProgress is what a client learns about an erasure.
      type: object
      required:
        - id
        - state
        - lake
        - named
        - firstTs
        - lastTs
        - trimLog
        - found
        - log
        - doneWindows
        - deadLetters
      properties:
        confirmedAt: {type: integer, format: int64}
        deadLetters: {description: that the erasure has deleted, type: integer, format: int64}
        doneWindows:
          description: DoneWindows is how many of Found.Windows the check or the step has finished.
          type: integer
        failure:
          $ref: '#/components/schemas/sinkapi.SkippedFile'
          description: Failure names a file that a running erasure cannot change. The owner tries again every few minutes.
        finishedAt: {type: integer, format: int64}
        firstTs: {type: integer, format: int64}
        found:
          $ref: '#/components/schemas/sinkapi.ErasureFindings'
          description: Found and Log are complete from ErasureChecked on.
        id:
          description: ID is the time of the request on the log clock.
          type: integer
          format: int64
        lake: {description: 's3://bucket/prefix', type: string}
        lastTs: {type: integer, format: int64}
        log: {$ref: '#/components/schemas/sinkapi.LogImpact'}
        named:
          description: Named is the number of records in the request. First and Last are their lowest and highest timestamp.
          type: integer
          format: int64
        refusal:
          description: Refusal says why the state is ErasureRefused, and what to do. If the reason is a record that the lake does not have, Unknown names that record.
          type: string
        state: {$ref: '#/components/schemas/sinkapi.ErasureState'}
        step: {$ref: '#/components/schemas/sinkapi.ErasureStep'}
        trimLog: {type: boolean}
        unknown: {$ref: '#/components/schemas/record.Run'}
        waiting:
          description: Waiting says what delays the check or the erasure, if anything does.
          type: string
    sinkapi.ErasureState:
      description: ErasureState says how far the request for an erasure has come.
      type: string
      enum: [checking, checked, refused, running, done]
    sinkapi.ErasureStep:
      description: ErasureStep is the part of a running erasure that is under way.
      type: string
      enum: [log, manifests, table, objects]
    sinkapi.ExcludeRequest:
      description: ExcludeRequest makes the pause of one of the caller's queues permanent.
      type: object
      required: [sink, queue]
      properties:
        abandon:
          description: Abandon allows the request although a lake lacks records of the queue.
          type: boolean
        queue: {type: string}
        sink: {type: string}
        tenant:
          description: Tenant, if set, must be the UUID of the caller's tenant.
          type: string
    sinkapi.FillProgress:
      description: FillProgress describes a fill, which rewrites the files of a table that lack one of its typed columns.
      type: object
      required: [state, column, totalFiles, totalBytes, files, bytes, skippedFiles]
      properties:
        bytes: {type: integer, format: int64}
        column:
          description: Column is the highest column id that the table had when the fill began. The fill rewrites the files that lack a column up to it. Column is 0 while the fill waits for the table to get the queue's columns.
          type: integer
        files:
          description: Files and Bytes are the files that were rewritten so far. Dropped days keep them below the totals.
          type: integer
          format: int64
        from:
          description: From is the first UTC day to fill, formatted as 2006-01-02. It is empty for all days.
          type: string
        notBefore:
          description: NotBefore is set while a delayed fill has not begun. It is on the log clock.
          type: integer
          format: int64
        skipped: {type: array, items: {$ref: '#/components/schemas/sinkapi.SkippedFile'}}
        skippedFiles:
          description: SkippedFiles counts the files that stay as they are. Skipped lists the first 32.
          type: integer
          format: int64
        state: {$ref: '#/components/schemas/sinkapi.FillState'}
        totalBytes: {type: integer, format: int64}
        totalFiles:
          description: TotalFiles and TotalBytes are the files that lacked the column when the fill began.
          type: integer
          format: int64
    sinkapi.FillRequest:
      description: 'FillRequest starts or cancels the fill of a queue''s Iceberg table. It can be repeated: a fill that is running, and has the same days and columns, goes on.'
      type: object
      required: [queue]
      properties:
        acknowledge:
          description: Acknowledge starts no fill. It names the columns whose NULL in earlier rows is intended.
          type: array
          items: {type: string}
        cancel: {type: boolean}
        delay:
          description: Delay makes the fill begin after FillDelay, so that it also covers the columns that are added until then.
          type: boolean
        from:
          description: the first UTC day to fill, as 2006-01-02; empty means all days
          type: string
        queue: {type: string}
    sinkapi.FillResponse:
      description: FillResponse says how far the fill of a queue's table has come.
      type: object
      required: [queue, hasTable, fill]
      properties:
        fill:
          description: Fill is the latest fill, or null if none was requested.
          anyOf: [{$ref: '#/components/schemas/sinkapi.FillProgress'}, {type: "null"}]
        hasTable: {type: boolean}
        queue: {type: string}
        refusal:
          description: Refusal says why a fill can neither start nor go on, and what to do instead. It is empty if it can.
          type: string
        tableBytes: {type: integer, format: int64}
        tableFiles:
          description: TableFiles and TableBytes count all data files of the table. A fill of a new column rewrites them all.
          type: integer
          format: int64
        unfilled:
          $ref: '#/components/schemas/sinkapi.UnfilledFiles'
          description: Unfilled is set if the queue has a table, and a GET has the parameter count=true. It is missing if the table's metadata was deleted. A fill then builds the table again first.
    sinkapi.FillState:
      description: FillState says whether a fill has ended, and how.
      type: string
      enum: [running, done, cancelled]
    sinkapi.FlushRequest:
      description: FlushRequest asks the sinks of a tenant to close their open windows as soon as the guard allows.
      type: object
      properties:
        queue:
          description: Queue is the queue to flush, or empty for all queues. A queue that does not exist or is not mirrored is no error.
          type: string
        through:
          description: Through repeats the request that returned this value. Windows that have only later records stay open. A value that is 0 or in the future stands for the present.
          type: integer
          format: int64
    sinkapi.FlushResponse:
      description: FlushResponse says which records a flush covers. It does not mean that they are in the lake yet.
      type: object
      required: [through]
      properties:
        through:
          description: Through is later than the timestamp of every record that was acknowledged before the request. The flush is done when Completeness.Through has reached it. It is on the log clock, in microseconds since the epoch.
          type: integer
          format: int64
    sinkapi.GiveUpRequest:
      description: GiveUpRequest gives up the records of a queue that no node can read.
      type: object
      required: [queue]
      properties:
        dryRun: {type: boolean}
        force:
          description: Force also gives up records that rebuilding a node from its raft log would recover.
          type: boolean
        queue: {type: string}
        records:
          description: Records is the number of records that a dry run has found. Unless it is 0, the request is refused if it finds another number.
          type: integer
          format: int64
        tenant: {description: a UUID; empty means the default tenant, type: string}
    sinkapi.GiveUpResponse:
      description: GiveUpResponse lists the records that no node can read.
      type: object
      required: [queue, dryRun, records, ranges]
      properties:
        dryRun: {type: boolean}
        queue: {type: string}
        ranges: {type: array, items: {$ref: '#/components/schemas/sinkapi.GivenUpRange'}}
        records: {type: integer, format: int64}
    sinkapi.GivenUpRange:
      description: GivenUpRange is a range of offsets in a partition. Both ends are included.
      type: object
      required: [partition, from, to]
      properties:
        from: {type: integer, format: int64}
        partition: {type: string}
        to: {type: integer, format: int64}
    sinkapi.Location:
      description: Location says where a lake is.
      type: object
      required: [endpoint, lake]
      properties: {endpoint: {type: string}, lake: {description: 's3://bucket/prefix', type: string}}
    sinkapi.LogImpact:
      description: LogImpact says what has to leave the log of a queue, so that it has none of the named records.
      type: object
      required: [named, leaving, notInLake]
      properties:
        leaving:
          description: Leaving counts the records up to the timestamp of the last named one, including the named ones. NotInLake counts those of them that the sink has skipped, or whose objects have expired.
          type: integer
          format: int64
        named:
          description: Named is how many of the named records the log still has. If it is 0, so are the other fields.
          type: integer
          format: int64
        notInLake: {type: integer, format: int64}
        retainedUntil:
          description: RetainedUntil is about when retention removes the last named record, or 0 if no limit of age does.
          type: integer
          format: int64
    sinkapi.Loss:
      description: Loss counts unacknowledged lost records of one queue.
      type: object
      required: [queue, records, problem, last]
      properties:
        last: {description: when the last of the records was lost; ISO 8601, type: string}
        problem: {$ref: '#/components/schemas/sinkapi.LossProblem'}
        queue: {type: string}
        records: {type: integer, format: int64}
        tableOnly:
          description: TableOnly means that the Iceberg table leaves the records out, although they were mirrored.
          type: boolean
        windows:
          description: Windows is set instead of Records if windows are gone from the bucket.
          type: integer
          format: int64
    sinkapi.LossProblem:
      description: LossProblem is the cause under which the status reports a loss.
      type: string
      enum: [records_lost, table_incomplete, lake_emptied]
    sinkapi.MoveMode:
      description: MoveMode says what the new lake gets.
      type: string
      enum: [continue, again]
    sinkapi.MoveRequest:
      description: MoveRequest binds a sink of the default tenant to the lake that all running nodes have in their settings.
      type: object
      required: [sink, mode]
      properties:
        dryRun: {type: boolean}
        mode: {$ref: '#/components/schemas/sinkapi.MoveMode'}
        sink: {type: string}
        to:
          description: To, if set, makes the request fail unless the nodes' settings have this lake, as s3://bucket/prefix.
          type: string
    sinkapi.MoveResponse:
      description: MoveResponse describes a move.
      type: object
      required: [dryRun, from, to, queues]
      properties:
        dryRun: {type: boolean}
        from: {$ref: '#/components/schemas/sinkapi.Location'}
        queues:
          description: Queues has the queues with committed windows, sorted by name. Their OnlyInLake counts the records that the new lake will not get.
          type: array
          items: {$ref: '#/components/schemas/sinkapi.QueueContents'}
        to: {$ref: '#/components/schemas/sinkapi.Location'}
    sinkapi.NoticeReason:
      description: NoticeReason says what is special about a field.
      type: string
      enum: [split, rounded, hidden, keys, names, limit, more, value, mismatch]
    sinkapi.Output:
      description: Output is something that a sink writes in addition to its lake.
      type: string
      enum: [tables, glue]
    sinkapi.Presence:
      description: Presence says whether the lake has the records of a range.
      type: string
      enum: ["yes", "no", unknown]
    sinkapi.Protections:
      description: Protections say where the records of a queue name must not go. If no queue has the name, they are what the next queue with that name inherits.
      type: object
      required: [encrypted, sinkDisabled, byNameOnly]
      properties:
        byNameOnly:
          description: no pattern of a sink selects the name, as for a compacted topic
          type: boolean
        encrypted: {description: the name has encryptionEnabled=true, type: boolean}
        sinkDisabled: {description: the name has sinkEnabled=false, type: boolean}
    sinkapi.QueueContents:
      description: QueueContents counts the records that a sink has committed for a queue.
      type: object
      required: [queue, again, onlyInLake, uncountedWindows]
      properties:
        again: {description: records that will be mirrored again, type: integer, format: int64}
        onlyInLake: {description: records that will not, type: integer, format: int64}
        queue: {type: string}
        uncountedWindows:
          description: UncountedWindows is the number of earlier windows that the lake may have too. They are from before a move, a resume or the current pause, and OnlyInLake leaves out their records.
          type: integer
          minimum: 0
    sinkapi.QueueOptions:
      description: QueueOptions holds the options with which one queue name overrides the settings of its tenant's sinks. The zero value overrides nothing. The JSON form is the stored entry.
      type: object
      required: [changed]
      properties:
        autoColumns: {description: the option sinkAutoColumns, type: boolean}
        byNameOnly:
          description: ByNameOnly means that no pattern selects the queue, because it was created as a compacted Kafka topic. Programs keep their own state in such topics, and Kafka Connect keeps passwords there.
          type: boolean
        changed: {type: integer, format: int64}
        enabled: {description: the option sinkEnabled, type: boolean}
        excluded:
          description: Excluded means that the options keep the name from the sinks, and that no sink owes any of its records.
          type: boolean
        format: {description: the option sinkFormat, type: string}
        historyDays: {description: the option sinkHistoryDays, type: integer, format: int64}
        longestWindowMs:
          description: LongestWindowMs is the highest MaxWindowMs before Changed.
          type: integer
          format: int64
        maxWindowMs: {description: the option sinkMaxWindowMs, type: integer, format: int64}
        nextByNameOnly:
          description: NextByNameOnly means that the next queue with this name gets ByNameOnly. Only a delete below cluster version 10 sets it.
          type: boolean
        pausedAfter:
          description: PausedAfter is set if the options have taken the queue from a sink that had selected it while it had records. It is the timestamp of the newest record at that time.
          type: integer
          format: int64
        resumed:
          description: Resumed means that sinkEnabled=true has replaced false. A remirror then keeps the start of the sink's selection, instead of beginning at the oldest record.
          type: boolean
        since:
          description: Since is when Enabled or ByNameOnly last changed, and Changed is when any field above did. Both are on the log clock, in microseconds since the epoch.
          type: integer
          format: int64
        tableDays: {description: the option sinkTableDays, type: integer, format: int64}
    sinkapi.Registration:
      description: 'Registration is what the log knows about a configured sink (docs/reference/formats.md section 8). It binds the sink''s name to one lake: see Binder.'
      type: object
      required: [name, endpoint, lake, wait, selections]
      properties:
        endpoint: {type: string}
        endpoints:
          description: Endpoints, unless it is empty, replaces Endpoint as the list of endpoints that a node may use without a check. Each has served the lake's newest manifest, and has been in use since.
          type: array
          items: {type: string}
        glue:
          description: Glue is the database of AWS Glue that must have the tables, or "". It stays registered like Iceberg.
          type: string
        iceberg:
          description: Iceberg means that the covered queues must be published as tables. Like a selected queue, it stays registered when a node starts without it.
          type: boolean
        lake: {description: 's3://bucket/prefix', type: string}
        markers:
          description: Markers is when hour markers were registered for the covered queues, or 0. Like Iceberg, they stay registered when a node starts without them.
          type: integer
          format: int64
        name: {type: string}
        selections:
          description: oldest first
          type: array
          items: {$ref: '#/components/schemas/sinkapi.Selection'}
        snapshotAge:
          description: SnapshotAge is how long a table keeps a snapshot that is no longer current, in microseconds.
          type: integer
          format: int64
        tableInterval:
          description: TableInterval is how long a committed window may wait for its table's next version, in microseconds.
          type: integer
          format: int64
        wait:
          description: 'Wait is the allowed lag, in microseconds: the status reports an older record that the lake lacks. Retention also waits this long for the sink once a record has reached a queue''s limit.'
          type: integer
          format: int64
    sinkapi.Relation:
      description: Relation says what a sink has to do with a queue. Only broker/state/owed.go computes it. Retention, deletes, flushes, the status, the roster and the audit all act on that value, so that they agree.
      type: string
      enum: [mirrored, paused, excluded, unregistered]
    sinkapi.RemirrorRequest:
      description: RemirrorRequest stops a queue and its table. Once the operator has emptied the queue's part of the lake, the sink mirrors again what the log still has.
      type: object
      required: [queue]
      properties:
        dryRun: {type: boolean}
        queue: {type: string}
        sink: {description: may be empty if the tenant has only one sink, type: string}
        tenant: {description: a UUID; empty means the default tenant, type: string}
    sinkapi.RemirrorResponse:
      description: RemirrorResponse says what the operator loses by emptying the directories.
      type: object
      required: [queue, again, onlyInLake, uncountedWindows, dryRun, sink, directories]
      properties:
        again: {description: records that will be mirrored again, type: integer, format: int64}
        directories: {description: 'each as s3://bucket/prefix/.../', type: array, items: {type: string}}
        dryRun: {type: boolean}
        onlyInLake: {description: records that will not, type: integer, format: int64}
        queue: {type: string}
        sink: {type: string}
        uncountedWindows:
          description: UncountedWindows is the number of earlier windows that the lake may have too. They are from before a move, a resume or the current pause, and OnlyInLake leaves out their records.
          type: integer
          minimum: 0
    sinkapi.ResumeRequest:
      description: ResumeRequest asks the sink to continue after the last window in its lake (docs/recovery.md).
      type: object
      properties:
        acceptLoss:
          description: AcceptLoss allows skipping records that are not known to be in the lake.
          type: boolean
        dryRun: {type: boolean}
        queue: {description: empty means every mirrored queue, type: string}
        tenant: {description: a UUID; empty means the default tenant, type: string}
    sinkapi.ResumeResponse:
      description: ResumeResponse lists the queues that need a resume, because the lake has windows that the broker does not know. It also lists the queues that could not be checked. Queues are sorted by name.
      type: object
      required: [dryRun, checked, queues]
      properties:
        absent:
          description: Absent names up to 100 queues that have windows in the lake, match a pattern of the sink, and do not exist in the broker. They were not resumed. It is empty if the request names a queue.
          type: array
          items: {type: string}
        absentError: {description: AbsentError says why Absent may be incomplete., type: string}
        checked: {description: number of queues, type: integer}
        dryRun: {type: boolean}
        queues: {type: array, items: {$ref: '#/components/schemas/sinkapi.ResumedQueue'}}
    sinkapi.ResumedQueue:
      description: ResumedQueue is the result for one queue. If Error is set, the other fields may be incomplete.
      type: object
      required:
        - queue
        - brokerK
        - lakeK
        - skipped
        - skippedRanges
        - skippedRecords
        - absentRecords
        - unknownRecords
      properties:
        absentRecords:
          description: skipped records that are not in the lake
          type: integer
          format: int64
        brokerK:
          description: the last window that the broker had committed, or 0
          type: integer
          minimum: 0
        error: {type: string}
        lakeK: {description: the last window in the lake, type: integer, minimum: 0}
        queue: {type: string}
        skipped:
          description: Skipped lists the records that a resume skips. They are older than TEnd, and this broker has not committed them. The list ends after MaxSkippedRanges ranges, and ranges that are in the lake come last. The counts below include the ranges that did not fit.
          type: array
          items: {$ref: '#/components/schemas/sinkapi.SkippedRange'}
        skippedRanges: {type: integer}
        skippedRecords: {type: integer, format: int64}
        tEnd: {description: mirroring continues at this time; ISO 8601, type: string}
        unknownRecords:
          description: skipped records that may or may not be in the lake
          type: integer
          format: int64
    sinkapi.Root:
      description: Root says where the path of a column begins.
      type: string
      enum: [value, envelope]
    sinkapi.Rules:
      description: Rules is a version of the rules by which a column reads payloads (docs/reference/formats.md 7.4). Each version includes the earlier versions. A new column gets the latest rules for its type, and keeps them for ever, because a payload must give the same value in all objects, compacted files and views.
      type: integer
    sinkapi.Selection:
      description: Selection is a set of queues that were added to a sink at the same time.
      type: object
      required: [start, since]
      properties:
        all: {description: every queue of the tenant, type: boolean}
        default:
          description: Default means that the start is earliest only because none was set. A queue that an older selection includes then keeps its start.
          type: boolean
        queues: {description: selectors (see Selects), type: array, items: {type: string}}
        since:
          description: on the log clock, in microseconds since the epoch
          type: integer
          format: int64
        start: {description: earliest or latest, type: string}
    sinkapi.SinksResponse:
      description: SinksResponse lists the registered sinks of a tenant, sorted by name.
      type: object
      required: [sinks]
      properties:
        deleted:
          description: Deleted has the deleted queues with records that the lake neither contains nor lists as lost. It is sorted by sink and queue.
          type: array
          items: {$ref: '#/components/schemas/sinkapi.DeletedQueue'}
        options:
          description: Options has the queues that have or had options for their sinks, by name.
          type: object
          additionalProperties: {$ref: '#/components/schemas/sinkapi.QueueOptions'}
        protections:
          $ref: '#/components/schemas/sinkapi.Protections'
          description: Protections belong to the name in the parameter protectionsOf, and are set only with that parameter.
        recentlyMirrored:
          description: RecentlyMirrored has the sorted names of the deleted queues of which a sink has committed a window within the last day. It is set only if the request has recentlyMirrored=true.
          type: array
          items: {type: string}
        relations:
          description: Relations has the relation of each sink to each name in Options, by sink and then by queue. Any other name is mirrored if the sink's selections cover it, and otherwise unregistered.
          type: object
          additionalProperties:
            type: object
            additionalProperties: {$ref: '#/components/schemas/sinkapi.Relation'}
        sinks: {type: array, items: {$ref: '#/components/schemas/sinkapi.Registration'}}
    sinkapi.SkippedFile:
      description: SkippedFile is a file of a table that cannot be rewritten.
      type: object
      required: [key, reason]
      properties:
        key: {type: string}
        reason: {description: a clause such as "it is not in the bucket", type: string}
    sinkapi.SkippedRange:
      description: SkippedRange is a range of offsets, both ends included.
      type: object
      required: [partition, from, to, inLake]
      properties:
        from: {type: integer, format: int64}
        inLake: {$ref: '#/components/schemas/sinkapi.Presence'}
        partition: {type: string}
        to: {type: integer, format: int64}
    sinkapi.Span:
      description: Span is the timestamps with From <= timestamp < To.
      type: object
      required: [from, to]
      properties: {from: {type: integer, format: int64}, to: {type: integer, format: int64}}
    sinkapi.TimeUnit:
      description: 'TimeUnit says what a timestamptz column accepts besides text with an offset: numbers that count this unit since 1970-01-01T00:00:00Z, or, for utc, text without an offset.'
      type: string
      enum: [s, ms, us, ns, utc]
    sinkapi.Totals:
      description: Totals is how much a sink has committed to a lake. Objects that were removed from the bucket later, for example by a lifecycle rule, still count.
      type: object
      required: [records, bytes]
      properties:
        bytes:
          description: the size of the data objects, after compression
          type: integer
          format: int64
        bytesSince:
          description: BytesSince is like RecordsSince, for Bytes. It is never less than RecordsSince.
          type: integer
          minimum: 0
        records: {type: integer, format: int64}
        recordsSince:
          description: RecordsSince is the first window that Records counts, if the lake may have earlier windows. That is the case after a move or a resume. It is omitted if Records counts the whole lake.
          type: integer
          minimum: 0
    sinkapi.UnfilledFiles:
      description: UnfilledFiles counts the files of a table that lack a column, from the requested day on. The columns are those of the queue's next window.
      type: object
      required: [files, bytes, columns]
      properties:
        bytes: {type: integer, format: int64}
        columns:
          description: Columns has the number of files without each column, by the column's name.
          type: object
          additionalProperties: {type: integer, format: int64}
        earlyExpiries:
          description: EarlyExpiries estimates how many snapshots the fill pushes out, because a table keeps only 1,000.
          type: integer
          format: int64
        files: {type: integer, format: int64}
    sinkapi.Unmirrored:
      description: Unmirrored describes the records that a lake lacks when a registration ends.
      type: object
      required: [queues, queue, oldest]
      properties:
        oldest:
          description: timestamp of that record, in microseconds
          type: integer
          format: int64
        queue: {description: the queue with the oldest record, type: string}
        queues: {description: how many queues have such records, type: integer}
    sinkapi.UnregisterRequest:
      description: UnregisterRequest ends the registration of a sink of the default tenant, or excludes a paused queue.
      type: object
      required: [sink]
      properties:
        abandon:
          description: Abandon allows the request although the lake lacks records of the queues that it unregisters.
          type: boolean
        glue:
          description: Glue unregisters only the sink's database in AWS Glue. Queue must then be empty.
          type: boolean
        markers:
          description: Markers unregisters only the sink's hour markers. Queue must then be empty.
          type: boolean
        queue:
          description: Queue, if set, unregisters only this name or pattern. A paused queue with this name becomes excluded.
          type: string
        sink: {type: string}
        tables:
          description: Tables unregisters only the sink's Iceberg tables. Queue must then be empty.
          type: boolean
        tenant:
          description: Tenant is the UUID of another tenant than the default one. Queue must then name a paused queue.
          type: string
    status.Bucket:
      description: Bucket describes the bucket and the result of its last probe.
      type: object
      required: [checkedAt, endpoint, error, name, prefix, reachable, region]
      properties:
        checkedAt: {type: [string, "null"]}
        encryptionError:
          description: EncryptionError is set if the store has not confirmed the requested encryption of the last PUT.
          type: string
        endpoint: {type: string}
        error: {type: [string, "null"]}
        name: {type: string}
        prefix: {type: string}
        reachable: {description: nil before the first probe, type: [boolean, "null"]}
        region: {type: string}
    status.ControlPlane:
      description: ControlPlane has the error of the last attempt to read the tenants' settings.
      type: object
      required: [error]
      properties: {error: {type: [string, "null"]}}
    status.GlueReport:
      description: GlueReport describes the Iceberg tables that this node keeps current in AWS Glue.
      type: object
      required: [database, lagSeconds, lastError, tablesBehind]
      properties:
        database: {type: string}
        lagSeconds: {description: at least how long the slowest table has been behind, type: number}
        lastError:
          description: of one table whose last update failed; null if there is none
          type: [string, "null"]
        tablesBehind:
          description: tables whose published version Glue has not confirmed
          type: integer
    status.Health:
      description: Health is the verdict on a sink. A healthy verdict has the number of owned queues. An unhealthy verdict has the reason and the first affected queue, if the sink has any queue. ReasonMissing is the only reason that comes with a healthy verdict, because the missing queue may be created at any time.
      type: object
      required: [ok]
      properties:
        limitMs: {type: integer, format: int64}
        ok: {type: boolean}
        queue: {type: string}
        queues: {type: integer}
        reason: {$ref: '#/components/schemas/status.Reason'}
        staleMs: {type: integer, format: int64}
    status.LastError:
      description: LastError is the most recent error of a queue. The error stays visible after the queue has recovered. It is cleared only when an operator resumes a stopped queue after the lake's last window.
      type: object
      required: [at, message]
      properties: {at: {type: string}, message: {type: string}}
    status.LinkReport:
      description: LinkReport describes a link to the bucket whose speed has limited the uploads within the last minute.
      type: object
      required: [bytesPerSecond]
      properties:
        bytesPerSecond: {description: 'what the link carries, averaged over a minute', type: number}
    status.Memory:
      description: Memory describes the budget that all sinks of the process share.
      type: object
      required: [bufferedBytes, limitBytes]
      properties:
        bufferedBytes: {type: integer, format: int64}
        limitBytes: {type: integer, format: int64}
    status.Phase:
      description: Phase is the state of a sink as a whole.
      type: string
      enum: [starting, running, stopped, backoff, error]
    status.Placement:
      description: Placement describes how the sink's queues are spread over the nodes.
      type: object
      required: [givingBack, held, nodes, queues, share]
      properties:
        givingBack: {description: the queue that is being handed off, type: [string, "null"]}
        held: {type: integer}
        nodes: {type: integer}
        queues: {type: integer}
        share: {type: integer}
    status.QueueReport:
      description: QueueReport describes one queue. The counts cover only what this process has done.
      type: object
      required:
        - bufferedBytes
        - bytes
        - completeThrough
        - heldBy
        - k
        - lagSeconds
        - lastError
        - name
        - ownedHere
        - partitions
        - payloadMBPerSecond
        - records
        - recordsLost
        - redo
        - safeTime
        - state
        - tEnd
        - windowsCommitted
      properties:
        bufferedBytes: {description: 'in the open window, uncompressed', type: integer, format: int64}
        bytes: {description: 'in committed objects, compressed', type: integer, format: int64}
        completeThrough: {type: [string, "null"]}
        heldBy: {description: 'the owner, if it is another node', type: [string, "null"]}
        iceberg:
          $ref: '#/components/schemas/status.TableReport'
          description: Iceberg describes the queue's table. It is set if this node publishes the table, or if the table is behind and the queue has no owner.
        k: {description: the last committed window, type: integer, minimum: 0}
        lagSeconds: {description: seconds by which the lake trails the log, type: [number, "null"]}
        lastError: {anyOf: [{$ref: '#/components/schemas/status.LastError'}, {type: "null"}]}
        mismatches:
          description: Mismatches counts, by typed column, the values that became NULL because they did not fit. A column without mismatches is left out. The field is absent if the last window has no typed columns.
          type: object
          additionalProperties: {type: integer, format: int64}
        name: {type: string}
        ownedHere: {type: boolean}
        partitions: {type: integer}
        payloadMBPerSecond:
          description: PayloadMBPerSecond is how fast this node commits payload to the lake, in 10^6 bytes before compression.
          type: number
        records: {type: integer, format: int64}
        recordsLost: {type: integer, format: int64}
        redo: {type: boolean}
        safeTime: {type: [string, "null"]}
        state: {$ref: '#/components/schemas/status.State'}
        tEnd: {description: the end of window K, type: [string, "null"]}
        windowsCommitted: {type: integer, format: int64}
    status.Reason:
      description: Reason says why a queue is not being mirrored; docs/reference/status.md says what to do.
      type: string
      enum:
        - unconfirmed
        - original_lake
        - settings
        - mismatch
        - bucket
        - crashed
        - stalled
        - failed
        - unclaimed
        - lag
        - missing
    status.Report:
      description: Report is the `s3` object of GET /status. Here and in the types below, fields are in alphabetical order, and timestamps are ISO 8601 in UTC with six fractional digits.
      type: object
      required: [controlPlane, mode, phase, sinks, threads]
      properties:
        controlPlane: {$ref: '#/components/schemas/status.ControlPlane'}
        mode: {type: string}
        phase: {$ref: '#/components/schemas/status.Phase', description: never PhaseBackoff}
        sinks: {type: array, items: {$ref: '#/components/schemas/status.SinkReport'}}
        threads: {type: integer}
    status.SinkReport:
      description: SinkReport describes one sink on this node.
      type: object
      required:
        - align
        - backoffMs
        - bucket
        - cluster
        - compression
        - compressionLevel
        - error
        - fetchConcurrency
        - fetchConcurrencyUnderPushes
        - format
        - health
        - instance
        - lastExit
        - layout
        - memory
        - ok
        - phase
        - placement
        - queues
        - restarts
        - running
        - sink
        - source
        - tenant
        - uptimeMs
        - version
      properties:
        align: {type: string}
        backoffMs:
          description: delay before the restart, in PhaseBackoff
          type: integer
          format: int64
        bucket: {$ref: '#/components/schemas/status.Bucket'}
        cluster: {type: [string, "null"]}
        compression: {type: string}
        compressionLevel: {description: 0 if the codec has none, type: integer}
        error: {type: [string, "null"]}
        fetchConcurrency: {description: 'workers per window, as limited by cores and memory', type: integer}
        fetchConcurrencyOverride:
          description: FetchOverride replaces QUEEN_S3_FETCH_CONCURRENCY. It is absent unless an administrator set it.
          type: integer
        fetchConcurrencyUnderPushes:
          description: FetchUnderPushes is the lower fetch concurrency that applies while pushes arrive.
          type: integer
        format: {type: string}
        glue:
          $ref: '#/components/schemas/status.GlueReport'
          description: set with QUEEN_S3_GLUE_DATABASE
        health: {$ref: '#/components/schemas/status.Health'}
        instance: {type: string}
        lastExit: {description: 'the last panic, at most 512 characters', type: [string, "null"]}
        layout: {type: string}
        link:
          $ref: '#/components/schemas/status.LinkReport'
          description: set while the link to the bucket is saturated
        memory: {$ref: '#/components/schemas/status.Memory'}
        ok: {description: 'healthy, and the bucket is not down', type: boolean}
        phase: {$ref: '#/components/schemas/status.Phase'}
        placement: {$ref: '#/components/schemas/status.Placement'}
        queues:
          description: sorted by name
          type: array
          items: {$ref: '#/components/schemas/status.QueueReport'}
        restarts: {type: integer}
        running: {type: boolean}
        sink: {type: string}
        source: {type: string}
        tenant: {type: string}
        uptimeMs: {description: 0 unless running, type: integer, format: int64}
        version: {type: string}
    status.State:
      description: State is the state of a queue as operators see it; docs/reference/status.md explains each.
      type: string
      enum:
        - claiming
        - held
        - restoring
        - filling
        - intent
        - upload
        - commit
        - drained
        - fenced
        - failed
        - missing
        - crashed
        - released
        - paused
        - "off"
    status.TableReport:
      description: TableReport describes the Iceberg table of a queue. The counts are those of the whole table.
      type: object
      required:
        - compactionError
        - compactionSkips
        - compactions
        - droppedBefore
        - excludedRecords
        - k
        - lagSeconds
        - lagWindows
        - lastError
        - missingWindows
        - records
        - table
        - version
      properties:
        compactionError: {description: null again after a success, type: [string, "null"]}
        compactionSkips:
          description: small objects that compaction could not merge
          type: integer
          format: int64
        compactions:
          description: compacted files that were added to the table
          type: integer
          format: int64
        droppedBefore: {description: days before this UTC date were dropped, type: [string, "null"]}
        excludedRecords:
          description: not Parquet, spanning days, or in a missing object
          type: integer
          format: int64
        fill:
          $ref: '#/components/schemas/sinkapi.FillProgress'
          description: the latest fill, if there was one
        k: {description: the last window in the table, type: integer, minimum: 0}
        lagSeconds: {description: at least how long the table has been behind, type: number}
        lagWindows:
          description: windows that are committed but not published
          type: integer
          minimum: 0
        lastError: {description: null again after a success, type: [string, "null"]}
        missingWindows:
          description: windows whose manifests were not in the bucket
          type: integer
          format: int64
        records: {type: integer, format: int64}
        table: {type: string}
        version:
          description: 0 until the first version is published
          type: integer
          format: int64
