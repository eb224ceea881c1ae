"""Produces orders with Confluent's serializers, and reads them back with its deserializers.

Usage: registry.py BOOTSTRAP REGISTRY. Each of the topics avro, protobuf and json gets the orders 1 and 2 with
a first schema, and the order 3 with a second schema, which adds the field coupon.
"""

import datetime
import decimal
import json
import sys

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.confluent.type import decimal_pb2
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2
from google.type import date_pb2

bootstrap, registry = sys.argv[1], SchemaRegistryClient({"url": sys.argv[2]})
AT = datetime.datetime(2026, 1, 12, 9, 0, 0, 500000, datetime.timezone.utc)
ORDERS = [
    {"order_id": 2**53 + 1, "total": "42.00", "address": {"city": "Köln"}},
    {"order_id": 2, "total": "0.00", "address": {"city": ""}},
    {"order_id": 3, "total": "17.50", "address": {"city": "Lyon"}, "coupon": "SPRING"},
]
# Every order also has a balance that a double would round, and a date before 1970.
BALANCE, BORN = decimal.Decimal("-9999999999999999.99"), datetime.date(1965, 3, 1)


def avro(order):
    address = {"type": "record", "name": "shop.Address", "fields": [{"name": "city", "type": "string"}]}
    registry.register_schema("address", Schema(json.dumps(address), "AVRO"))
    fields = [
        {"name": "order_id", "type": "long"},
        {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "address", "type": "shop.Address"},
        {"name": "balance", "type": ["null", {"type": "bytes", "logicalType": "decimal", "precision": 18, "scale": 2}]},
        {"name": "born", "type": {"type": "int", "logicalType": "date"}},
    ]
    if "coupon" in order:
        fields.append({"name": "coupon", "type": ["null", "string"], "default": None})
    text = json.dumps({"type": "record", "name": "shop.Order", "fields": fields})
    schema = Schema(text, "AVRO", [SchemaReference("shop.Address", "address", 1)])
    value = order | {"total": decimal.Decimal(order["total"]), "at": AT, "balance": BALANCE, "born": BORN}
    return AvroSerializer(registry, schema), AvroDeserializer(registry), value


def protobuf(order):
    pool, kind = descriptor_pool.DescriptorPool(), descriptor_pb2.FieldDescriptorProto
    imports = [timestamp_pb2.DESCRIPTOR, decimal_pb2.DESCRIPTOR, date_pb2.DESCRIPTOR]
    for imported in imports:
        pool.AddSerializedFile(imported.serialized_pb)
    file = descriptor_pb2.FileDescriptorProto(
        name="order.proto", package="shop", syntax="proto3", dependency=[imported.name for imported in imports]
    )
    file.message_type.add(name="Address").field.add(name="city", number=1, type=kind.TYPE_STRING)
    fields = file.message_type.add(name="Order").field
    fields.add(name="order_id", number=1, type=kind.TYPE_INT64)
    fields.add(name="total", number=2, type=kind.TYPE_DOUBLE)
    fields.add(name="at", number=3, type=kind.TYPE_MESSAGE, type_name=".google.protobuf.Timestamp")
    fields.add(name="address", number=4, type=kind.TYPE_MESSAGE, type_name=".shop.Address")
    fields.add(name="balance", number=6, type=kind.TYPE_MESSAGE, type_name=".confluent.type.Decimal")
    fields.add(name="born", number=7, type=kind.TYPE_MESSAGE, type_name=".google.type.Date")
    if "coupon" in order:
        fields.add(name="coupon", number=5, type=kind.TYPE_STRING)
    pool.AddSerializedFile(file.SerializeToString())
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
    balance = {"value": int(BALANCE * 100).to_bytes(8, "big", signed=True), "scale": 2}
    born = {"year": BORN.year, "month": BORN.month, "day": BORN.day}
    value = message(**order | {"total": float(order["total"]), "at": AT, "balance": balance, "born": born})
    return ProtobufSerializer(message, registry), ProtobufDeserializer(message), value


def json_schema(order):
    value = order | {"total": float(order["total"]), "at": AT.isoformat(), "balance": str(BALANCE), "born": str(BORN)}
    schema = json.dumps({"title": "Order", "type": "object", "properties": {name: {} for name in value}})
    return JSONSerializer(schema, registry), JSONDeserializer(schema), value


for topic, prepare in {"avro": avro, "protobuf": protobuf, "json": json_schema}.items():
    context = SerializationContext(topic, MessageField.VALUE)
    cases = [prepare(order) for order in ORDERS]
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    sent = [serializer(value, context) for serializer, _, value in cases]
    for data in sent:
        producer.produce(topic, data)
    assert producer.flush(60) == 0

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "test"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    for data, (_, deserializer, value) in zip(sent, cases):
        read = consumer.poll(60).value()
        assert read == data and deserializer(read, context) == value, (topic, read, value)
        print(topic, data.hex().upper())
    consumer.close()
