// Package topicplan decides what a queue does to its topics when it sends, is declared or is deleted. The client only
// gathers facts and applies changes:
//
//	for step := plan.Next(); step.Op != topicplan.Done; step = plan.Next() {
//		plan.Report(step, take(step)) // a Step asks for a fact, makes a change, or refuses
//	}
//
// A queue must hold its unfinished messages, and must not shorten another reader's history (R38, R44). So what it does
// depends on the role of each topic. The first row that fits gives the role:
//
//	role      the topic                                    sending and declaring        finished jobs
//	shared    is read by an event queue's plan, or is a    hold unfinished records      stay
//	          priority of a shared topic
//	unfit     is on Apache Kafka, or hides its settings    turn the retention off       stay, or a refusal
//	deleting  has share.KeyDeleteFinished                  turn the retention off       are deleted
//	unfit     only compacts                                turn the retention off       a refusal
//	shared    holds the dead letters, or the waiting       hold unfinished records      stay
//	          jobs, of a queue of another name
//	awaiting  has the queue's name, is for jobs, and       keep all records; a sender   are deleted once the
//	          keeps all records                            needs no listing             queue is listed
//	idle      is for jobs: a job queue has created it,     hold unfinished records      are deleted once the
//	          or this name's deletion has released it                                   queue is listed
//	shared    has had a record, or has a retention.ms      hold unfinished records      stay
//	unused    is any other                                 hold unfinished records      are deleted
//
// A missing topic is created first, and its role follows from the settings that it then has. A topic holds unfinished
// records by share.KeyKeepUnfinished, but only for listed queues. So the sender of a job queue registers, unless all
// its topics are awaiting. If it lacks that right, it turns the retention off in the unused and the idle ones.
//
// A deletion judges each topic too:
//
//	the topic                                                    its fate
//	is used by another group, or no queue has created it         kept
//	may have the waiting jobs of a queue of another name         kept
//	was found in use, although an earlier release has owned it   kept, and disowned
//	is any other                                                 deleted
//
// It releases a kept topic that awaited this queue, and one that deletes finished jobs for no other job queue. Such a
// topic obeys its retention again, unless it takes dead letters.
//
// share.KeyRole tells two pairs of topics apart whose other settings are equal: an awaiting topic from one that an
// operator has set to keep everything, and a released topic from one of events. Without the mark, records stay.
//
// A fact can be outdated when the plan acts on it. So the two steps that could take another queue's jobs have a
// share.TopicCondition: deleting a topic, and making the topic of another name delete finished jobs.
package topicplan
