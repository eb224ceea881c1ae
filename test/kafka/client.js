// Drives KafkaJS. It knows only the action persist of doc.go, and starts at the earliest offset.
const { Kafka, logLevel } = require("../../bin/kafka/kafkajs/package");

async function persist(topics, count, settings) {
  const kafka = new Kafka({ brokers: [settings["bootstrap.servers"]], logLevel: logLevel.NOTHING });
  const consumer = kafka.consumer({ groupId: settings["group.id"], maxWaitTimeInMs: 500 });
  consumer.on(consumer.events.CRASH, ({ payload }) => console.log("error", payload.error.message));
  await consumer.connect();
  await consumer.subscribe({ topics, fromBeginning: true });

  await new Promise((done) => consumer.run({
    eachMessage: async ({ message }) => {
      console.log(message.value.toString());
      if (--count === 0) done();
    },
  }));
  await consumer.disconnect();
  process.exit(0); // after a restart of the broker, KafkaJS keeps the process alive
}

const [, topics, count, ...settings] = process.argv.slice(2);
persist(topics.split(","), Number(count), Object.fromEntries(settings.map((setting) => setting.split("="))));
