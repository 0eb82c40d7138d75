// The driver of kafka_transactions_clients_test.go for kafkajs.
const { Kafka, Partitioners, logLevel } = require('kafkajs')
const readline = require('node:readline')

const [servers, topic] = process.argv.slice(2)
const retry = { retries: 30, maxRetryTime: 1000 }
const kafka = new Kafka({ brokers: servers.split(','), logLevel: logLevel.NOTHING, connectionTimeout: 10000, retry })
const producers = {}
const open = {}

const verbs = {
  async init(name, timeout) {
    producers[name] = kafka.producer({ transactionalId: topic, transactionTimeout: +timeout, createPartitioner: Partitioners.DefaultPartitioner, retry })
    await producers[name].connect()
  },
  async begin(name) { open[name] = await producers[name].transaction() },
  async send(name, partition, value) { await open[name].send({ topic, messages: [{ partition: +partition, value }] }) },
  async offset(name, offset) { await open[name].sendOffsets({ consumerGroupId: topic, topics: [{ topic, partitions: [{ partition: 0, offset }] }] }) },
  async commit(name) { await open[name].commit() },
  async abort(name) { await open[name].abort() },
  async read() {
    const consumer = kafka.consumer({ groupId: topic + '-reader', maxWaitTimeInMs: 200 })
    await consumer.connect()
    await consumer.subscribe({ topic, fromBeginning: true })
    const values = []
    await new Promise(done => consumer.run({
      async eachMessage({ message }) {
        values.push(String(message.value))
        if (values.filter(v => v === 'end').length === 2) done()
      },
    }))
    return values.sort().join(' ')
  },
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [verb, ...args] = line.split(' ')
    console.log(await verbs[verb](...args).then(said => said ?? 'ok', e => {
      console.error(`${line}: ${e}`)
      return e.type ?? e.name
    }))
  }
  process.exit(0)
}

main()
