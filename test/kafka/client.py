"""Drives librdkafka or kafka-python, as the first argument says. doc.go describes the rest."""

import functools
import importlib.metadata
import os
import sys
import threading
import types


def encode(data):
    return "-" if data is None else "x" + data.hex()


def decode(field):
    return None if field == "-" else bytes.fromhex(field[1:])


def read_records():
    for line in sys.stdin:
        partition, _, timestamp, *fields = line.split()
        key, value, *rest = map(decode, fields)
        headers = [(name.decode(), data) for name, data in zip(rest[::2], rest[1::2])]
        yield int(partition), int(timestamp), key, value, headers


def show(partition, offset, timestamp, key, value, headers):
    fields = [key, value] + [field for name, data in headers or [] for field in (name.encode(), data)]
    sys.stdout.write(f"{partition} {offset} {timestamp} {' '.join(map(encode, fields))}\n")
    sys.stdout.flush()


def fail(error):
    print(error, file=sys.stderr, flush=True)
    os._exit(1)


class Librdkafka:
    def __init__(self, settings):
        import confluent_kafka.admin

        self.lib = confluent_kafka
        self.settings = settings

    def create(self, topic, partitions):
        admin = self.lib.admin.AdminClient(self.settings)
        admin.create_topics([self.lib.admin.NewTopic(topic, partitions)])[topic].result()

    def produce(self, topic):
        producer = self.lib.Producer(self.settings)
        if "transactional.id" in self.settings:
            producer.init_transactions()

        def report(headers, error, m):
            if error:
                fail(error)
            show(m.partition(), m.offset(), m.timestamp()[1], m.key(), m.value(), headers)

        def send():
            for partition, timestamp, key, value, headers in read_records():
                producer.produce(topic, value, key, partition, timestamp=timestamp, headers=headers,
                                 on_delivery=functools.partial(report, headers))

        sender = threading.Thread(target=send, daemon=True)
        sender.start()
        while sender.is_alive():
            producer.poll(0.05)
        producer.flush()

    def consume(self, topic, partitions, count):
        # This client needs a group.id even if it joins no group.
        consumer = self.lib.Consumer({"group.id": "unused", "enable.auto.commit": False} | self.settings)
        consumer.assign([self.lib.TopicPartition(topic, p, self.lib.OFFSET_BEGINNING) for p in range(partitions)])
        for _ in range(count):
            m = consumer.poll()
            if m.error():
                fail(m.error())
            show(m.partition(), m.offset(), m.timestamp()[1], m.key(), m.value(), m.headers())
        consumer.close()

    def persist(self, topics, count):
        consumer = self.lib.Consumer(self.settings)
        consumer.subscribe(topics.split(","))
        reported = False
        while count > 0:
            m = consumer.poll()
            if not m.error():
                print(m.value().decode(), flush=True)
                count -= 1
            elif not reported:
                print("error", m.error(), flush=True)
                reported = True
        consumer.close()

    def spread(self, prefix, count):
        topics = [f"{prefix}{i}" for i in range(count)]
        producer = self.lib.Producer({"message.timeout.ms": 60_000} | self.settings)
        for topic in topics:
            producer.produce(topic, topic, on_delivery=lambda error, _: error and fail(error))
        producer.flush()

        consumer = self.lib.Consumer({"group.id": prefix, "auto.offset.reset": "earliest"} | self.settings)
        consumer.subscribe([f"^{prefix}.*"])  # a pattern makes the client list all topics
        for _ in topics:
            m = consumer.poll()
            if m.error():
                fail(m.error())
            print(m.value().decode())
        consumer.close()

    def member(self, topic):
        reader = threading.Thread(target=sys.stdin.read, daemon=True)
        reader.start()
        consumer = self.lib.Consumer(self.settings)
        consumer.subscribe([topic], on_assign=lambda _, partitions: print("assigned", len(partitions), flush=True))
        while reader.is_alive():
            m = consumer.poll(0.1)
            if m is None:
                continue
            while m is not None:
                if m.error():
                    fail(m.error())
                show(m.partition(), m.offset(), m.timestamp()[1], m.key(), m.value(), m.headers())
                m = consumer.poll(0)
            try:
                for p in consumer.commit(asynchronous=False):
                    if p.error is None:
                        print("committed", p.partition, p.offset, flush=True)
            except self.lib.KafkaException as error:
                print(error, file=sys.stderr)  # the next poll joins again
        consumer.close()


class KafkaPython:
    def __init__(self, settings):
        if importlib.metadata.version("kafka-python") == "2.0.2":  # cannot import this module on Python 3.12
            sys.modules["kafka.vendor.six.moves"] = types.SimpleNamespace(range=range)
        import kafka

        self.lib = kafka
        self.settings = {name.replace(".", "_"): value for name, value in settings.items()}

    def produce(self, topic):
        producer = self.lib.KafkaProducer(**self.settings)
        sent = [(producer.send(topic, value, key, headers, partition, timestamp), key, value, headers)
                for partition, timestamp, key, value, headers in read_records()]
        for future, *content in sent:
            stored = future.get()
            show(stored.partition, stored.offset, stored.timestamp, *content)
        producer.close()

    def consume(self, topic, partitions, count):
        consumer = self.lib.KafkaConsumer(**self.settings)
        consumer.assign([self.lib.TopicPartition(topic, p) for p in range(partitions)])
        consumer.seek_to_beginning()
        for _, m in zip(range(count), consumer):
            show(m.partition, m.offset, m.timestamp, m.key, m.value, m.headers)
        consumer.close()

    def persist(self, topics, count):
        consumer = self.lib.KafkaConsumer(*topics.split(","), **self.settings)
        reported = False
        while count > 0:
            try:
                for records in consumer.poll(1000).values():
                    for m in records:
                        print(m.value.decode(), flush=True)
                        count -= 1
            except self.lib.errors.KafkaError as error:
                if not reported:
                    print("error", error, flush=True)
                reported = True
        consumer.close()

    def subscribe(self, topic, count):
        consumer = self.lib.KafkaConsumer(topic, **self.settings)
        for _, m in zip(range(count), consumer):
            print(m.value.decode())
        consumer.commit()
        consumer.close()


library, action, topic, *args = sys.argv[1:]
client = {"librdkafka": Librdkafka, "kafka-python": KafkaPython}[library]
settings = dict(arg.split("=", 1) for arg in args if "=" in arg)
getattr(client(settings), action)(topic, *(int(arg) for arg in args if "=" not in arg))
