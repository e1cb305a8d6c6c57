name: A method, screen, attack or data set is missing
description: Something published that dmtl does not have
body:
  - type: input
    id: source
    attributes:
      label: Source
      description: Authors, title, venue, year, and a link.
    validations:
      required: true
  - type: textarea
    id: use
    attributes:
      label: What is it for?
      description: What can it do that the components in the reference cannot?
    validations:
      required: true
  - type: textarea
    id: definition
    attributes:
      label: Update or definition
      description: In the symbols of the paper, if you have them at hand.
