package kafkadiff

import "github.com/twmb/franz-go/pkg/kmsg"

// kafkaSessionSlot keeps a fetch session.
const kafkaSessionSlot = 11

// kafkaInSession is a fetch in the slot's session, or with epoch 0 in one that takes its place.
func kafkaInSession(epoch int32, topic string, partition int32, offset int64) *kmsg.FetchRequest {
	r := kafkaFetch(topic, partition, offset).(*kmsg.FetchRequest)
	r.SessionID, r.SessionEpoch = kafkaLast, epoch
	return r
}

func tourSession(versions kafkaVersions, version int16, topic string) []kafkaStep {
	return stepsNear(versions, version, kafkaSessionSlot,
		kafkaInSession(0, topic, 1, 0), kafkaInSession(kafkaLast, topic, 1, 1), kafkaInSession(kafkaLast, topic, 0, 0),
		kafkaInSession(kafkaLast+1, topic, 0, 0), kafkaInSession(-1, topic, 0, 0), kafkaInSession(kafkaLast, topic, 0, 0))
}

// session draws a request of a fetch session, or records for it.
func (g *kafkaGen) session() {
	if g.chance(30) {
		g.add(0, kafkaProduce(-1, "§a", g.rng.Int32N(2), kafkaBatch{records: 1}.bytes()))
		return
	}
	epoch := int32(kafkaLast)
	if !g.begun[kafkaSessionSlot] {
		epoch = 0
	} else if g.chance(12) {
		epoch = pick[int32](g2(g), 0, -1, kafkaLast+1, -2)
	}
	g.begun[kafkaSessionSlot] = epoch != -1 || g.chance(20)
	r := kafkaInSession(epoch, g.topic(), g.partition(), pick[int64](g2(g), 0, 0, 1, 1, 2, 3))
	if g.chance(30) {
		r.Topics = nil
	} else if g.chance(30) && r.Topics[0].Partitions[0].Partition != 1 {
		r.Topics[0].Partitions = append(r.Topics[0].Partitions, kafkaInSession(0, "", 1, 0).Topics[0].Partitions...)
	}
	if topic := g.topic(); g.chance(20) && (r.Topics == nil || kafkaID(topic) != r.Topics[0].TopicID) {
		r.ForgottenTopics = []kmsg.FetchRequestForgottenTopic{{Topic: topic, TopicID: kafkaID(topic), Partitions: []int32{g.partition()}}}
	}
	if g.modern != g.chance(3) {
		g.addIn(kafkaSessionSlot, r, 13, 18)
	} else {
		g.addIn(kafkaSessionSlot, r, 7, 12)
	}
}
