// Reads a topic from its start with kafkajs, and prints "record VALUE" for each record and "fetch" for each request.
const { Kafka, logLevel } = require('kafkajs')

async function main(broker, topic) {
  const consumer = new Kafka({ brokers: [broker], logLevel: logLevel.ERROR }).consumer({ groupId: topic, maxWaitTimeInMs: 500 })
  consumer.on(consumer.events.FETCH, () => console.log('fetch'))
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => console.log(`record ${message.value}`) })
}

main(...process.argv.slice(2))
