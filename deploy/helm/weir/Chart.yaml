apiVersion: v2
name: weir
description: Weir, a distributed stream processor. Coordinators that outlive each other, and workers.
type: application
# The version of the chart; that of the program is appVersion, and the default tag of the image.
version: 0.4.0
appVersion: 0.4.0
# Number and label of the pods of a StatefulSet.
kubeVersion: ">=1.28.0-0"
