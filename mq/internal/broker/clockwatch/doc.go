// Package clockwatch asks the other brokers for their time, so that a broker notices when its own clock is wrong.
// Package clock decides which time counts.
package clockwatch
