// Package kafka runs public Kafka clients, unmodified, against real Queen processes. `make kafka`
// downloads the clients into bin/kafka. Faults come from signals and from a TCP proxy.
//
// The tests of MirrorMaker and Debezium also start a real Kafka and a real Postgres. They run the
// commands of docs/kafka.md with the files in examples/kafka, and change only the
// addresses.
//
// Client.java and client.py give three of the clients the same command line. client.js adds KafkaJS:
//
//	create    TOPIC PARTITIONS       [setting=value ...]
//	produce   TOPIC                  [setting=value ...]
//	consume   TOPIC PARTITIONS COUNT [setting=value ...]
//	subscribe TOPIC COUNT            [setting=value ...]
//	persist   TOPIC,... COUNT        [setting=value ...]
//	spread    PREFIX COUNT           [setting=value ...]
//	member    TOPIC                  [setting=value ...]
//
// produce reads one record from each line of its input. It prints each record that the broker has
// acknowledged, and consume prints each record that it has read. A line has these fields:
//
//	partition offset timestamp key value [header-name header-value ...]
//
// Bytes are written as x and their hex digits, and null as a dash. produce ignores the offset in
// its input, and prints the offset that the broker has returned.
//
// subscribe joins a group, prints COUNT values as text, commits and leaves. member stays in its group
// until its input ends, and commits after each poll. Besides the records, it prints "assigned COUNT"
// when it gets partitions, and "committed PARTITION OFFSET" for each acknowledged commit.
//
// persist is like subscribe, but polls again after an error. It prints the first error after "error".
//
// spread writes the name of each of COUNT topics into that topic, reads all topics in a group, and
// prints the values.
package kafka
