// Package changelog logs the changes of a cluster's brokers, leaders and ISRs for the operator.
//
// One event, such as a broker's death, changes thousands of partitions over many images of the metadata, and every
// broker sees those images. So only the controller's broker logs. It compares each image with the last one, collects
// the differences until they pause, and writes one line for each topic and kind of change.
package changelog
