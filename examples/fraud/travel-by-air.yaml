# The next version of a rule: 500 km/h took people who fly for thieves.
#   weir rules put JOB travel-by-air.yaml --shadow
id: impossible_travel
action: block
score: 70
when: km > 100 AND km / hours > :kmh
parameters: {kmh: 900}
note: airliners are faster than 500 km/h
