version: "2"

run:
  relative-path-mode: cfg

issues:
  max-issues-per-linter: 0
  max-same-issues: 0

formatters:
  enable: [gofmt]

linters:
  default: none
  enable: [depguard, errcheck, errorlint, forbidigo, govet, ineffassign, lll, revive, staticcheck, unused]

  exclusions:
    presets: [std-error-handling] # unchecked Close, Flush, os.Remove and printing
    rules:
      - path: ^(cmd|bench|examples|test|internal/(cli/(bench|serve)|testutil/(clitest|fakes3)))/|_test\.go$
        linters: [forbidigo]
      # The commands are where the clock comes from.
      - path: ^internal/cli/
        linters: [forbidigo]
        text: time\.
      # The clients compare durations with their own timers, so both must use the same clock. No such time
      # reaches an object or the log.
      - path: ^(upload/s3client/(uplink|pool|probe|retry)|broker/client/consume)\.go$
        linters: [forbidigo]
        text: time\.
      # Tests compare errors by identity to check that they are passed on unchanged.
      - path: _test\.go$
        linters: [errorlint]
        text: comparing with
      # The SDK's upload manager is deprecated; docs/internals/dependencies.md says why we use it.
      - path: ^upload/s3client/upload\.go$
        linters: [staticcheck]
        text: 'SA1019: .*manager'
      # The log's blocks are s2 on disk, although the library recommends another format.
      - path: ^broker/segment/block\.go$
        linters: [staticcheck]
        text: 'SA1019: .*s2\.Encode'
      # Fixtures in raw strings, and long keys, cannot be wrapped.
      - path: _test\.go$
        linters: [lll]
        source: '`|\S{70}'

  settings:
    lll:
      line-length: 120
      tab-width: 4

    errcheck:
      exclude-functions:
        - (net/http.ResponseWriter).Write

    forbidigo:
      forbid:
        - {pattern: '^time\.(Now|Since)$', msg: the clock is injected}
        - {pattern: '^(fmt|log)\.Print', msg: use the logger}
        - {pattern: '^(os\.Exit|log\.Fatal)', msg: return an error}

    revive:
      rules:
        - name: blank-imports
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: errorf
        - name: exported
          arguments: [disable-stuttering-check]
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: unreachable-code
        - name: var-naming

    # "**" and a package without "$" include the packages below; "*.go" and "$" mean one package.
    depguard:
      rules:
        shared-types:
          list-mode: lax
          files: ["${base-path}/stages/**", "!$test"]
          allow: [queen/stages/record, queen/stages/sinkapi, queen/stages/typed]
          deny:
            - {pkg: queen/, desc: "shared types depend on nothing else"}
        base:
          list-mode: lax
          files: ["${base-path}/internal/base/**", "!$test"]
          allow: [queen/internal/base, queen/stages/record]
          deny:
            - {pkg: queen/, desc: "utilities do not import their users"}
        sink-types:
          list-mode: lax
          files:
            - "${base-path}/internal/config/**"
            - "${base-path}/internal/hints/**"
            - "${base-path}/internal/sinkstate/**"
            - "!$test"
          allow: [queen/stages/record, queen/stages/sinkapi, queen/stages/typed, queen/internal/base, queen/internal/sinkstate]
          deny:
            - {pkg: queen/, desc: "shared types depend on nothing else"}
        # The list includes all that the client imports, so that it also holds for indirect imports.
        client:
          list-mode: strict
          files:
            - "${base-path}/broker/client/**"
            - "${base-path}/broker/protocol/**"
            - "${base-path}/internal/brokerhttp/**"
            - "${base-path}/internal/base/{jsontext,retry,secret,shell,textfile}/**"
            - "${base-path}/internal/sinkstate/**"
            - "${base-path}/stages/{record,sinkapi,typed}/**"
            - "!$test"
          allow:
            - $gostd
            - github.com/cenkalti/backoff
            - github.com/google/uuid
            - golang.org/x/text
            - queen/broker/protocol
            - queen/internal/base/jsontext
            - queen/internal/base/retry
            - queen/internal/base/secret
            - queen/internal/base/shell
            - queen/internal/base/textfile
            - queen/internal/brokerhttp
            - queen/internal/sinkstate
            - queen/stages/record
            - queen/stages/sinkapi
            - queen/stages/typed
        commands:
          list-mode: lax
          files: ["${base-path}/internal/cli/**", "!$test"]
          deny:
            - {pkg: queen/broker/api, desc: "use internal/adminclient"}
            - {pkg: queen/internal/admin$, desc: "use internal/adminclient"}
            - {pkg: queen/internal/controlplane, desc: "use internal/adminclient"}
        source-and-window:
          list-mode: lax
          files: ["${base-path}/source/**", "${base-path}/window/**", "!$test"]
          allow: [queen/stages, queen/stages/record, queen/stages/sinkapi, queen/stages/typed]
          deny:
            - {pkg: queen/, desc: "stages do not import each other; internal/sink composes them"}
        encode:
          list-mode: lax
          files: ["${base-path}/encode/**", "!$test"]
          allow:
            - queen/stages
            - queen/stages/record
            - queen/stages/sinkapi
            - queen/stages/typed
            - queen/encode
            - queen/internal/base
          deny:
            - {pkg: queen/, desc: "stages do not import each other; internal/sink composes them"}
        upload:
          list-mode: lax
          files: ["${base-path}/upload/**", "!$test"]
          allow:
            - queen/stages
            - queen/stages/record
            - queen/stages/sinkapi
            - queen/stages/typed
            - queen/upload
            - queen/internal/base
          deny:
            - {pkg: queen/, desc: "stages do not import each other; internal/sink composes them"}
        commit:
          list-mode: lax
          files: ["${base-path}/commit/**", "!$test"]
          allow: [queen/stages, queen/stages/record, queen/stages/sinkapi, queen/stages/typed, queen/internal/base]
          deny:
            - {pkg: queen/, desc: "stages do not import each other; internal/sink composes them"}
        iceberg:
          list-mode: lax
          files: ["${base-path}/internal/iceberg/**", "!$test"]
          allow:
            - queen/stages/record
            - queen/stages/sinkapi
            - queen/stages/typed
            - queen/internal/base
            - queen/internal/hints
            - queen/internal/sinkstate
          deny:
            - {pkg: queen/, desc: "the rules of a table need neither the stages nor the sink"}
        broker:
          list-mode: lax
          files: ["${base-path}/broker/**", "!${base-path}/broker/client/**", "!$test"]
          allow:
            - queen/broker
            - queen/stages/record
            - queen/stages/sinkapi
            - queen/stages/typed
            - queen/internal/base
            - queen/internal/sinkstate
          deny:
            - {pkg: queen/, desc: "the broker knows the sink only through sinkapi, typed and sinkstate"}
        service:
          list-mode: lax
          files: ["${base-path}/broker/service/**", "!${base-path}/broker/service/jwtauth/**"] # it fetches keys
          deny:
            - {pkg: net/http, desc: "the service knows no protocol"}
            - {pkg: queen/broker/api, desc: "the service knows no protocol"}
            - {pkg: queen/broker/kafka$, desc: "the service knows no protocol"}
        without-http-api:
          list-mode: lax
          files: ["${base-path}/broker/kafka/**", "${base-path}/broker/service/jwtauth/**"]
          deny:
            - {pkg: queen/broker/api, desc: "use broker/service"}
        without-kafka:
          list-mode: lax
          files: ["${base-path}/broker/api/**"]
          deny:
            - {pkg: queen/broker/kafka$, desc: "use broker/service or broker/kafka/kafkastore"}
        sink:
          list-mode: lax
          files: ["${base-path}/internal/sink/**", "!$test"]
          allow: [queen/broker/protocol, queen/internal/lake/parquetfile]
          deny:
            - {pkg: queen/broker, desc: "the sink is independent of the broker and of the audit"}
            - {pkg: queen/internal/lake, desc: "the sink is independent of the broker and of the audit"}
        sink-iceberg:
          list-mode: lax
          files:
            - "${base-path}/internal/sink/**"
            - "!${base-path}/internal/sink/erase/**"
            - "!${base-path}/internal/sink/table/**"
            - "!$test"
          deny:
            - {pkg: queen/internal/iceberg, desc: "use internal/sink/table"}
        sink-parquet:
          list-mode: lax
          files:
            - "${base-path}/internal/sink/**"
            - "!${base-path}/internal/sink/erase/**"
            - "!${base-path}/internal/sink/resume/**"
            - "!${base-path}/internal/sink/table/**"
            - "!$test"
          deny:
            - {pkg: queen/internal/lake/parquetfile, desc: "only a compaction, an erasure and a resume read objects back"}
        below-sink:
          list-mode: lax
          files: ["${base-path}/internal/sink/{erase,resume,table}/**"]
          deny:
            - {pkg: queen/internal/sink$, desc: "the sink passes in what these packages may use"}
        health:
          list-mode: lax
          files: ["${base-path}/internal/health/**", "!$test"]
          deny:
            - {pkg: queen/internal/console, desc: "the verdict does not depend on how it is shown"}
            - {pkg: net/http, desc: "the verdict does not depend on how it is shown"}
        lake:
          list-mode: lax
          files: ["${base-path}/internal/lake/**", "!$test"]
          allow:
            - queen/stages/record
            - queen/stages/sinkapi
            - queen/stages/typed
            - queen/internal/hints
            - queen/internal/lake$
            - queen/internal/lake/parquetfile
            - queen/broker/client
            - queen/internal/adminclient
            - queen/internal/brokerhttp
            - queen/broker/protocol
            - queen/internal/sinkstate
            - queen/internal/base
            - queen/upload/s3client
          deny:
            - {pkg: queen/, desc: "an audit that shares the writer's code shares its bugs"}
        s3server:
          list-mode: lax
          files: ["${base-path}/internal/s3server/**", "!$test"]
          allow: [queen/internal/base]
          deny:
            - {pkg: queen/, desc: "the local store shares no code with its client"}
        bench:
          list-mode: lax
          files: ["${base-path}/bench/*.go"]
          allow:
            - queen/internal/adminclient
            - queen/internal/base
            - queen/internal/brokerhttp
            - queen/internal/config
            - queen/internal/s3server
          deny:
            - {pkg: queen/, desc: "the benchmarks measure a binary from the outside"}
        bench-suite:
          list-mode: lax
          files: ["${base-path}/bench/suite/**"]
          allow: [queen/bench$]
          deny:
            - {pkg: queen/, desc: "the benchmarks measure a binary from the outside"}
        examples:
          list-mode: lax
          files: ["${base-path}/examples/**", "!$test"]
          allow: [queen/broker/client]
          deny:
            - {pkg: queen/internal, desc: "a copy of an example must build in another module"}
            - {pkg: queen/broker/, desc: "a program that embeds the broker needs no package below it"}
        node:
          list-mode: lax
          files:
            - "$all"
            - "!${base-path}/internal/cli/**"
            - "!${base-path}/test/**"
            - "!${base-path}/internal/node/**"
            - "!${base-path}/broker/client/*_test.go"
            - "!${base-path}/internal/controlplane/*_test.go"
            - "!${base-path}/internal/openapi/*_test.go"
            - "!${base-path}/internal/proxy/*_test.go"
          deny:
            - {pkg: queen/internal/node, desc: "only commands start a node"}
        testutil:
          list-mode: lax
          files:
            - "$all"
            - "!${base-path}/test/**"
            - "!${base-path}/internal/testutil/**"
            - "!$test"
          deny:
            - {pkg: queen/internal/testutil, desc: "test helpers stay out of the binary"}
        aws:
          list-mode: lax
          files:
            - "$all"
            - "!${base-path}/upload/s3client/**"
            - "!${base-path}/internal/s3server/*_test.go"
            - "!${base-path}/test/harness/**"
          deny:
            - {pkg: github.com/aws, desc: "use upload/s3client"}
        raft:
          list-mode: lax
          files:
            - "$all"
            - "!${base-path}/broker/raftnode/*.go"
            - "!${base-path}/broker/raftnode/raftlog/**"
            - "!${base-path}/internal/testutil/crashwal/**"
          deny:
            - {pkg: github.com/hashicorp/raft, desc: "use broker/raftnode"}
        pebble:
          list-mode: lax
          files: ["$all", "!${base-path}/broker/state/*.go"]
          allow: [github.com/cockroachdb/pebble/v2/vfs]
          deny:
            - {pkg: github.com/cockroachdb/pebble, desc: "use broker/state"}
        franz-go:
          list-mode: lax
          files:
            - "$all"
            - "!${base-path}/broker/kafka/*.go"
            - "!${base-path}/broker/kafka/envelope/*.go"
            - "!${base-path}/test/**"
            - "!$test"
          allow: [github.com/twmb/franz-go/pkg/sr]
          deny:
            - {pkg: github.com/twmb/franz-go, desc: "only broker/kafka speaks Kafka's protocol"}
        schema-registry:
          list-mode: lax
          files: ["$all", "!${base-path}/broker/kafka/schemaregistry/**", "!$test"]
          deny:
            - {pkg: github.com/twmb/franz-go/pkg/sr, desc: "use broker/kafka/schemaregistry"}
            - {pkg: github.com/bufbuild/protocompile, desc: "use broker/kafka/schemaregistry"}
        goldmark:
          list-mode: lax
          files: ["$all", "!${base-path}/internal/console/**"]
          deny:
            - {pkg: github.com/yuin/goldmark, desc: "only the console renders Markdown"}
        go-streams:
          list-mode: lax
          files: ["$all", "!${base-path}/stages/**", "!${base-path}/examples/**"]
          deny:
            - {pkg: github.com/reugn/go-streams, desc: "use the typed wrappers in stages"}
        compress:
          list-mode: lax
          files:
            - "$all"
            - "!${base-path}/broker/kafka/compress.go"
            - "!${base-path}/broker/segment/block.go"
            - "!${base-path}/broker/service/decompress.go"
            - "!${base-path}/internal/base/jsonlines/decompress.go"
            - "!${base-path}/encode/**"
            - "!${base-path}/internal/lake/**"
            - "!${base-path}/internal/base/pagecodec/**"
            - "!${base-path}/internal/roster/format.go"
            - "!${base-path}/internal/testutil/**"
            - "!${base-path}/test/**"
            - "!$test"
          deny:
            - {pkg: github.com/klauspost/compress, desc: "the codec determines object bytes; use encode/codec"}
        arrow:
          list-mode: lax
          files:
            - "$all"
            - "!${base-path}/encode/batches/**"
            - "!${base-path}/encode/parquet/**"
            - "!${base-path}/examples/csv/**"
            - "!${base-path}/test/compat/**"
            - "!${base-path}/internal/lake/parquetfile/**"
            - "!${base-path}/internal/base/pagecodec/**"
          deny:
            - {pkg: github.com/apache/arrow-go, desc: "use encode/parquet or internal/lake/parquetfile"}
