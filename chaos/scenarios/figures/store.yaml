about: How soon checkpoints complete again after S3 was gone for ten minutes.
workload: bank
store: s3
each_lasts: 10 min
recovers_within: 30 s
faults: [store-gone]
rate: 100000
